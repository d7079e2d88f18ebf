# Every target is a step of .ci/run; see docs/testing.md.
STEPS := test lint simulation decoders integration modules portable api consumer deploy soak fuzz mutation

.PHONY: check nightly $(STEPS)

check:
	@bash .ci/run

nightly:
	@bash .ci/run nightly soak fuzz mutation

$(STEPS):
	@bash .ci/run $@
