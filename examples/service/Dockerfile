# One image for members, clients and palisadectl. Build it in the repository's root,
# because this module's go.mod refers to the Palisade source there:
#
#     docker build -f examples/service/Dockerfile -t ledger .

FROM --platform=$BUILDPLATFORM golang:1.26-alpine AS build
ARG TARGETARCH
ENV CGO_ENABLED=0 GOARCH=$TARGETARCH
WORKDIR /src
COPY . .
RUN mkdir -p /out/bin /out/volumes/data /out/volumes/certs
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/root/.cache/go-build \
    go build -C examples/service -o /out/bin/service . && \
    go build -o /out/bin/palisadectl ./coordinator/cmd/palisadectl

# Both programs are static. Alpine adds wget for Compose's health checks, and sleep
# and a shell for the palisadectl pod.
FROM alpine:3.22
COPY --from=build /out/bin/ /usr/local/bin/
# A new Docker volume gets the owner of the directory on which it is mounted.
COPY --from=build --chown=65532:65532 /out/volumes/ /var/lib/ledger/
USER 65532:65532
EXPOSE 7400 8080
ENTRYPOINT ["/usr/local/bin/service"]
