version: 2

updates:
  - package-ecosystem: gomod
    directories: ["/", "**/*"]
    schedule:
      interval: weekly
    # The nested modules require the root module, so all must change in one pull request.
    groups:
      go:
        patterns: ["*"]
    allow:
      - dependency-type: direct
      - dependency-name: github.com/cockroachdb/swiss # each release of Go needs a newer one
    ignore:
      - dependency-name: github.com/palisade-go/* # internal/release sets these versions
      - dependency-name: github.com/lni/* # see "Upgrading Dragonboat" in docs/dragonboat.md
      - dependency-name: github.com/cockroachdb/pebble # Dragonboat builds only with this version

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
