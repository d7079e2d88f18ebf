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
    # A newer requirement raises that module in every program that adds Palisade, so the others keep
    # their oldest versions; see "Dependencies" in CONTRIBUTING.md.
    allow:
      - dependency-name: github.com/cockroachdb/pebble/v2 # stores the Raft log

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
