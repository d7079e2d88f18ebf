# The overlay in the parent directory sets the image and the Secrets. It may
# change the namespace, but not add a name prefix or suffix: Kustomize would not update
# the names in variables and Certificates.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

namespace: ledger

labels:
  - pairs:
      app.kubernetes.io/name: ledger
    includeSelectors: true

resources:
  - namespace.yaml
  - members.yaml
  - api.yaml
  - palisadectl.yaml
  - networkpolicy.yaml

# The variables of the service and of palisadectl. Each mounts its own certificate on /tls.
configMapGenerator:
  - name: ledger
    literals:
      - PALISADE_CLUSTER=ledger
      - PALISADE_CACERT=/tls/ca.crt
      - PALISADE_CERT=/tls/tls.crt
      - PALISADE_KEY=/tls/tls.key
