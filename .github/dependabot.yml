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
      - dependency-type: all
    # See "Dependencies" in CONTRIBUTING.md.
    ignore:
      - dependency-name: github.com/lni/*
      - dependency-name: github.com/cockroachdb/pebble
      - dependency-name: github.com/palisade-go/palisade*

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
