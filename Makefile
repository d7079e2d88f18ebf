# Every target is a step of .ci/run; see docs/testing.md.
STEPS := test lint simulation decoders integration modules portable api consumer \
	nightly nightly_tests nightly_e2e sweeps long_simulation replay torture soak containers fuzz lint_modules mutation

.PHONY: check $(STEPS)

check:
	@bash .ci/run

$(STEPS):
	@bash .ci/run $@
