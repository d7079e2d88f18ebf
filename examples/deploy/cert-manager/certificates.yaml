# A private CA, and one certificate for each role. The URI gives the role, and the
# cluster in it must equal PALISADE_CLUSTER. The processes reload rotated certificates.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: ledger-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: ledger-ca
spec:
  secretName: ledger-ca
  issuerRef:
    name: ledger-self-signed
  isCA: true
  commonName: ledger
  duration: 87600h # 10 years
  # A role's Secret gets the rotated CA only when its own certificate is rotated, so
  # this must be longer than their duration.
  renewBefore: 8760h
  privateKey:
    algorithm: ECDSA
    # Suppose that a rotation changed the CA's key. The members' certificate is rotated
    # next, and is signed with the new key. The clients still trust only the old CA,
    # and reject every member. With the same key, either CA verifies all certificates.
    rotationPolicy: Never
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: ledger-ca
spec:
  ca:
    secretName: ledger-ca
---
# All members and spares share this certificate.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: ledger-member
spec:
  secretName: ledger-member-tls
  issuerRef:
    name: ledger-ca
  uris:
    - palisade://ledger/member
  usages: [digital signature, server auth, client auth]
  duration: 2160h # 90 days
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
---
# Only the palisadectl pod mounts this certificate.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: ledger-admin
spec:
  secretName: ledger-admin-tls
  issuerRef:
    name: ledger-ca
  uris:
    - palisade://ledger/admin/operator
  usages: [digital signature, client auth]
  duration: 2160h # 90 days
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
