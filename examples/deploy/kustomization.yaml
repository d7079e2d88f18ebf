# See README.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

namespace: ledger

resources:
  - base

images:
  - name: ledger
    newName: registry.example.com/ledger
    newTag: v1

# Kustomize adds a hash of the contents to each name, so a changed file starts a rollout. If the
# file is wrong, that rollout stalls, and the old pods keep the old Secret.
secretGenerator:
  # The program gets this as DATABASE_URL.
  - name: ledger-database
    files: [url=secrets/database-url]
  # Delete both entries if you add the component cert-manager.
  - name: ledger-member-tls
    files: [ca.crt=secrets/ca.pem, tls.crt=secrets/member.pem, tls.key=secrets/member.key]
  - name: ledger-admin-tls
    files: [ca.crt=secrets/ca.pem, tls.crt=secrets/admin-operator.pem, tls.key=secrets/admin-operator.key]

# Any of these can be added:
# components: [ephemeral, single-node, cert-manager, prometheus]
