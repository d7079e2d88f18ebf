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

secretGenerator:
  # The program gets this as DATABASE_URL.
  - name: ledger-database
    files: [url=secrets/database-url]
  # The processes reload their certificates, so these names need not change with the contents.
  # Delete both entries if you add the component cert-manager.
  - name: ledger-member-tls
    files: [ca.crt=secrets/ca.pem, tls.crt=secrets/member.pem, tls.key=secrets/member.key]
    options: {disableNameSuffixHash: true}
  - name: ledger-admin-tls
    files: [ca.crt=secrets/ca.pem, tls.crt=secrets/admin-operator.pem, tls.key=secrets/admin-operator.key]
    options: {disableNameSuffixHash: true}

# Any of these can be added:
# components: [ephemeral, single-node, cert-manager, prometheus]
