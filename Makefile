# Every target is a step of .ci/run; see docs/internals/testing.md.
STEPS := test build_modules lint api simulation integration integration_large postgres \
	nightly race modules mysql portable consumer upgrade newest_go vulnerabilities \
	nightly_tests nightly_e2e sweeps long_simulation replay torture fence_torture soak containers fuzz lint_modules mutation

.PHONY: check $(STEPS)

check:
	@bash .ci/run
	@bash .ci/run build_modules

$(STEPS):
	@bash .ci/run $@
