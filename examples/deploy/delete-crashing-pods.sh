#!/bin/sh
# Deletes the crashing pods of a release that you have undone. See "Undoing a release" in
# docs/runbooks.md.
#
#     sh deploy/delete-crashing-pods.sh statefulset/ledger [NAMESPACE]
#
# Kubernetes would replace those pods one at a time, and wait for each new pod to become ready. That
# takes minutes, and never ends if a new pod needs a lock or its node is dead.
#
# A pod counts as crashing if it has restarted and is not ready. Pods of the current release are
# never deleted, and neither are volumes. A pod can be ready between two crashes, so the script runs
# until the other releases have no pods left. It is safe to interrupt, and to run again.
set -eu

workload=${1:-}
namespace=${2:-ledger}
members=app.kubernetes.io/name=${workload#*/},app.kubernetes.io/component=member

kubectl() { command kubectl --namespace "$namespace" "$@"; }

# field prints the field $2 of the object $1.
field() { kubectl get "$1" --output "jsonpath={$2}"; }

# Until its controller has seen the undo, the workload names the bad release as the current one.
wait_for_controller() {
  generation=$(field "$workload" .metadata.generation)
  kubectl wait "$workload" --for "jsonpath={.status.observedGeneration}=$generation" >/dev/null
}

# select_outdated sets outdated to a selector for the pods of all releases but the current one.
select_outdated() {
  case $workload in
  statefulset/*)
    wait_for_controller
    hash=$(field "$workload" .status.updateRevision)
    outdated="$members,controller-revision-hash,controller-revision-hash!=${hash:?}"
    ;;
  deployment/*)
    wait_for_controller
    annotation='.metadata.annotations.deployment\.kubernetes\.io/revision'
    revision=$(field "$workload" "$annotation")
    hash=$(kubectl get replicasets --selector "$members" \
      --output "jsonpath={.items[?(@$annotation=='$revision')].metadata.labels.pod-template-hash}")
    outdated="$members,pod-template-hash,pod-template-hash!=${hash:?}"
    ;;
  *)
    echo "usage: sh $0 statefulset/NAME|deployment/NAME [NAMESPACE]" >&2
    exit 2
    ;;
  esac
}

# delete_pod deletes the pod $1, whose owner is named $2.
delete_pod() {
  if [ "${workload%/*}" = deployment ]; then
    # The ReplicaSet would otherwise create another pod of the bad release. If the Deployment has
    # just scaled it too, leave the pod for the next pass.
    replicas=$(field "replicaset/$2" .spec.replicas)
    kubectl scale "replicaset/$2" --current-replicas "$replicas" --replicas "$((replicas - 1))" >/dev/null || return 0
  fi
  kubectl delete pod "$1" --wait=false --ignore-not-found
}

columns='NAME:.metadata.name,OWNER:.metadata.ownerReferences[0].name,DELETED:.metadata.deletionTimestamp'
columns=$columns',READY:.status.conditions[?(@.type=="Ready")].status,RESTARTS:.status..restartCount'

echo "Deleting the pods of other releases that crash. You can interrupt this once locks work."
while true; do
  select_outdated
  pods=$(kubectl get pods --selector "$outdated" --no-headers --output "custom-columns=$columns")
  remaining=$(echo "$pods" | awk '$3 == "<none>"')
  if [ -z "$remaining" ]; then
    break
  fi
  echo "$remaining" | awk '$4 != "True" && $5 ~ /[1-9]/ { print $1, $2 }' | while read -r pod owner; do
    delete_pod "$pod" "$owner"
  done
  sleep 2
done
echo "No pod of another release is left."
