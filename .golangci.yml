version: "2"

formatters:
  enable: [gofmt]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

linters:
  default: none
  enable: [depguard, forbidigo, govet, ineffassign, lll, misspell, revive, staticcheck, unused]

  # The limit on the length of lines applies only to the prose of comments.
  exclusions:
    rules:
      - {linters: [lll], source: '^\s*([^/\s]|/[^/])'} # code
      - {linters: [lll], source: '^\s*//\t'} # a preformatted block
      - {linters: [lll], source: '^// \[.+\]: https://'} # the target of a link
      - {linters: [lll], path: example_test\.go, source: 'token: stale: |sqlfence: no row written: '} # the output of an example

  settings:
    lll:
      line-length: 100
      tab-width: 4

    misspell:
      locale: US

    staticcheck:
      checks: [all, -QF*]

    revive:
      rules:
        - name: dot-imports
        - name: error-naming
        - name: exported
        - name: package-comments
        - name: receiver-naming

    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^runtime\.SetFinalizer$
          msg: garbage collection must not change lock state (docs/internals/decisions.md)

    depguard:
      rules:
        dragonboat:
          files: [$all, "!**/internal/memberside/raftnode/**", "!**/internal/memberside/raftlog/**", "!**/internal/memberside/raftdir/**", "!**/testing/clustersim/**", "!**/testing/testcluster/**", "!**/host/lag_test.go", "!**/integration/membership_test.go", "!**/pebbleutil/nosync.go"]
          deny:
            - {pkg: github.com/lni, desc: use raftnode (docs/internals/decisions.md)}
            - {pkg: github.com/cockroachdb/pebble$, desc: use pebble/v2 (docs/internals/decisions.md)}
        layers:
          files: ["**/token/**", "**/statemachine/**", "**/transport/**", "**/internal/netstream/**"]
          deny:
            - {pkg: github.com/palisade-go/palisade/coordinator, desc: lower layers must not import coordinator}
        examples:
          files: ["**/examples/**", "!$test"]
          deny:
            - {pkg: github.com/palisade-go/palisade/internal, desc: examples use only the public API}
        test-libraries:
          files: [$all, "!$test", "!**/*test/*.go", "!**/testutil/*.go", "!**/internal/testing/**"]
          deny:
            - {pkg: github.com/stretchr/testify, desc: for tests only}
            - {pkg: go.opentelemetry.io/otel/sdk, desc: for tests only}
            - {pkg: testing, desc: for tests only}
