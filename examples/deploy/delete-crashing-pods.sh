#!/bin/sh
# Deletes the crashing pods of a release that you have undone. See "Undoing a release" in
# docs/runbooks/cluster.md.
#
#     sh deploy/delete-crashing-pods.sh statefulset/ledger [NAMESPACE]
#
# Kubernetes would replace those pods one at a time, and wait for each new pod to become ready. That
# takes minutes, and never ends if a new pod needs a lock or its node is dead.
#
# A pod counts as crashing if it has restarted and is not ready. Pods of the current release are
# never deleted, and neither are persistent volumes. A pod can be ready between two crashes, so the
# script runs until the other releases have no pods left. It is safe to interrupt, and to run again.
set -eu

workload=${1:-}
namespace=${2:-ledger}
active=status.phase!=Failed,status.phase!=Succeeded # a ReplicaSet does not count evicted pods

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
  wait_for_controller
  case $workload in
  statefulset/*)
    hash=$(field "$workload" .status.updateRevision)
    outdated="$members,controller-revision-hash,controller-revision-hash!=${hash:?}"
    ;;
  deployment/*)
    annotation='.metadata.annotations.deployment\.kubernetes\.io/revision'
    revision=$(field "$workload" "$annotation")
    hash=$(kubectl get replicasets --selector "$members" \
      --output "jsonpath={.items[?(@$annotation=='$revision')].metadata.labels.pod-template-hash}")
    outdated="$members,pod-template-hash,pod-template-hash!=${hash:?}"
    ;;
  esac
}

# list_outdated sets pods to one line for each outdated pod that is not yet deleted. A line has the
# pod's name, its owner's name, and 1 if the pod is crashing or else 0.
list_outdated() {
  select_outdated
  columns='NAME:.metadata.name,OWNER:.metadata.ownerReferences[0].name,DELETED:.metadata.deletionTimestamp'
  columns=$columns',READY:.status.conditions[?(@.type=="Ready")].status,RESTARTS:.status..restartCount'
  table=$(kubectl get pods --selector "$outdated" --field-selector "$active" --no-headers \
    --output "custom-columns=$columns")
  pods=$(echo "$table" | awk '$3 == "<none>" { print $1, $2, ($4 != "True" && $5 ~ /[1-9]/) }')
}

delete_from_statefulset() {
  for pod in $(echo "$pods" | awk '$3 { print $1 }'); do
    kubectl delete pod "$pod" --wait=false --ignore-not-found
  done
}

# A ReplicaSet would replace a deleted pod with another of the bad release. So scale it down, which
# deletes its unready pods first. That fails if the Deployment has just scaled it too, and the next
# pass then tries again.
delete_from_replicasets() {
  for owner in $(echo "$pods" | awk '$3 { print $2 }' | sort -u); do
    all=$(echo "$pods" | grep -c " $owner ")
    crashing=$(echo "$pods" | grep -c " $owner 1")
    kubectl scale "replicaset/$owner" --current-replicas "$all" --replicas "$((all - crashing))" || true
  done
}

case $workload in
statefulset/*) delete_crashing=delete_from_statefulset ;;
deployment/*) delete_crashing=delete_from_replicasets ;;
*)
  echo "usage: sh $0 statefulset/NAME|deployment/NAME [NAMESPACE]" >&2
  exit 2
  ;;
esac
labels=$(field "$workload" .spec.selector.matchLabels)
members=$(echo "${labels:?}" | tr -d '{}"' | tr : =) # from JSON to a selector

list_outdated
echo "Deleting the pods of other releases that crash. You can interrupt this once locks work."
while [ -n "$pods" ]; do
  "$delete_crashing"
  sleep 1
  list_outdated
done
echo "No pod of another release is left."
