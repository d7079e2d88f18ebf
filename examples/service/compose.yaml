# PostgreSQL, three members and a client on one machine, with mutual TLS:
#
#     docker compose up --build --wait
#     docker compose run --rm palisadectl status
#
# For development only: the database password is in this file, and every container
# can read all private keys.
name: ledger

x-image: &image
  build:
    context: ../..
    dockerfile: examples/deploy/Dockerfile
    args:
      MAIN: examples/service
  read_only: true
  cap_drop: [ALL]

x-environment: &environment
  PALISADE_CLUSTER: ledger
  PALISADE_CACERT: /var/lib/ledger/certs/ca.pem

x-service-environment: &service-environment
  <<: *environment
  DATABASE_URL: postgres://ledger:ledger@postgres:5432/ledger?sslmode=disable&lock_timeout=10s
  # Requests to a published port do not come from the container's localhost. The ports
  # below are published only on the host's 127.0.0.1.
  DASHBOARD_PUBLIC: "true"

# This name resolves to all containers of the service "member".
x-seeds: &seeds member:7400

x-certs: &certs certs:/var/lib/ledger/certs:ro

x-service: &service
  <<: *image
  depends_on:
    certs:
      condition: service_completed_successfully
    postgres:
      condition: service_healthy
  healthcheck:
    test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8080/readyz"]
    interval: 2s
    start_period: 1m
  stop_grace_period: 90s

services:
  postgres:
    image: postgres:17-alpine
    environment:
      POSTGRES_USER: ledger
      POSTGRES_PASSWORD: ledger
      POSTGRES_DB: ledger
    healthcheck:
      # Over TCP, because the temporary server that creates the database listens only on a Unix socket.
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, ledger]
      interval: 2s
      start_period: 1m
    volumes:
      - postgres:/var/lib/postgresql/data

  # Creates the CA and the certificates at the first start, and rotates the certificates at later ones.
  certs:
    <<: *image
    entrypoint: [palisadectl]
    command: [certs, --dir=/var/lib/ledger/certs, --member, --clients=worker, --admins=operator, --reissue]
    environment:
      PALISADE_CLUSTER: ledger
    volumes:
      - certs:/var/lib/ledger/certs

  # Any containers beyond three are spares.
  member:
    <<: *service
    scale: 3
    environment:
      <<: *service-environment
      PALISADE_DIR: /var/lib/ledger/data
      PALISADE_STORAGE: persistent
      PALISADE_SEEDS: *seeds
      PALISADE_CERT: /var/lib/ledger/certs/member.pem
      PALISADE_KEY: /var/lib/ledger/certs/member.key
      GOMEMLIMIT: 900MiB # see "Memory" in docs/reference/clusters.md
    ports:
      - 127.0.0.1::8000
      - 127.0.0.1::8080
    volumes:
      - *certs
      - /var/lib/ledger/data # one anonymous volume for each container

  client:
    <<: *service
    hostname: client
    environment:
      <<: *service-environment
      PALISADE_ENDPOINTS: *seeds
      PALISADE_CERT: /var/lib/ledger/certs/client-worker.pem
      PALISADE_KEY: /var/lib/ledger/certs/client-worker.key
    ports:
      - 127.0.0.1:8000:8000 # transfers and balances
      - 127.0.0.1:8080:8080 # probes, metrics and the dashboard
    volumes:
      - *certs

  # The profile keeps `docker compose up` from starting this service.
  palisadectl:
    <<: *image
    profiles: [tools]
    entrypoint: [palisadectl]
    command: [status]
    environment:
      <<: *environment
      PALISADE_ENDPOINTS: *seeds
      PALISADE_CERT: /var/lib/ledger/certs/admin-operator.pem
      PALISADE_KEY: /var/lib/ledger/certs/admin-operator.key
    volumes:
      - *certs

volumes:
  certs:
  postgres:
