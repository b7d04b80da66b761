# Everything one does here. `make help` explains; each goal sets up what it needs by itself.
#
# A virtual environment is made in .venv and stamped, so the second time is quick. Nothing outside
# the tree is touched. PYTHON may name an interpreter: make test PYTHON=/opt/python3.13/bin/python3

VENV := .venv
PY := $(VENV)/bin/python
# The first of these that is 3.11 or newer.
CANDIDATES := python3 python3.14 python3.13 python3.12 python3.11
NEW_ENOUGH := import sys; sys.exit(sys.version_info < (3, 11))
PYTHON ?= $(shell for each in $(CANDIDATES); do \
	$$each -c '$(NEW_ENOUGH)' >/dev/null 2>&1 && { echo $$each; break; }; done)
PIP := $(PY) -m pip --disable-pip-version-check --quiet
CODE := paxos transports statemachines jepsen_like tests hatch_build.py docs/conf.py $(wildcard benchmarks examples)
# The type checker reads what is shipped; tests need no annotations.
TYPED := paxos transports statemachines jepsen_like
# Tests start hundreds of processes: each loads in half the time what was compiled before.
unexport PYTHONDONTWRITEBYTECODE
# Two workers per `make test`: measured best on 2 cores; `make test WORKERS=8` on a larger machine.
WORKERS ?= 2
# What needs no node that runs: the protocol, formats, state machines, storage and transports.
QUICK := architecture codec core input paper security statemachines storage transports
SEEDS ?= 0:300
SECONDS ?= 60
# A second environment, with the oldest releases that pyproject.toml allows, and what is run there:
# what meets each of them, and as little else as can be.
OLDEST := $(VENV)/oldest
OLDEST_TESTS := tests/cli/test_cli_help.py tests/cli/test_cli_import_formats.py \
	$(wildcard tests/codec/test_codec_golden*.py) tests/codec/test_codec_nonsense.py \
	tests/codec/test_codec_round_trip.py tests/transports/test_conformance.py \
	tests/report/test_report_command.py tests/report/test_report_page.py \
	tests/harness/test_harness_plugin.py
# A third one for `make bench`, with the interpreter that the distribution brings, if it is new
# enough: most users have that one, and one built by hand without optimisation is a fifth slower.
BENCHED := $(VENV)/bench
BENCH_PYTHON ?= $(shell /usr/bin/python3 -c 'import ensurepip, venv; $(NEW_ENOUGH)' 2>/dev/null \
	&& echo /usr/bin/python3 || echo $(PYTHON))

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

.PHONY: help
help:  ## Show this.
	@echo 'make <goal>; each goal installs what it needs into $(VENV) first.'
	@echo
	@awk -F ':.*## ' '/^[a-z]+:.*## / { printf "  %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@echo
	@echo 'A first visit:   make demo    three replicas, a killed leader, nothing lost (under a minute)'
	@echo 'Before a commit: make fix check test'
	@echo 'One test:        $(VENV)/bin/python -m pytest tests/core -k promise'

.PHONY: demo
demo: $(VENV)/.runtime  ## Start three replicas, kill the leader under load, show that nothing is lost.
	$(VENV)/bin/paxos demo

.PHONY: quick
quick: $(VENV)/.dev  ## Run the tests that need neither processes nor the simulator: about a minute.
	HYPOTHESIS_PROFILE=quick $(PY) -m pytest -q -n $(WORKERS) \
		-m 'not costly and not processes and not slow and not nightly' $(addprefix tests/,$(QUICK))

.PHONY: test
test: $(VENV)/.dev  ## Run every test but the slow ones; they must reach all of paxos/core and the codec.
	$(PY) -m pytest -n $(WORKERS) -m 'not slow and not nightly' --cov --cov-report=term

.PHONY: slow
slow: $(VENV)/.dev  ## Run the slow tests: many simulated seeds, live runs, every page, fuzzing, old releases.
	$(PY) -m pytest -n $(WORKERS) -m 'slow and not nightly'

.PHONY: nightly
nightly: $(VENV)/.dev  ## Run every test, the search for known bugs too, with many more random examples.
	HYPOTHESIS_PROFILE=nightly $(PY) -m pytest -n $(WORKERS) -m 'nightly or not nightly'

.PHONY: oldest
oldest: $(VENV)/.oldest  ## Run a quick part of the tests with the oldest releases that pyproject.toml allows.
	# That old releases warn of what is newer than they are is no fault of ours.
	$(OLDEST)/bin/python -m pytest -q -W default $(OLDEST_TESTS)
	$(OLDEST)/bin/paxos demo

.PHONY: check
check: $(VENV)/.dev  ## Format, lint, types, import contracts; changes no file.
	$(VENV)/bin/ruff format --check $(CODE)
	$(VENV)/bin/ruff check $(CODE)
	$(VENV)/bin/mypy --strict $(TYPED)
	$(VENV)/bin/lint-imports --no-cache
	$(PY) -m pytest -q tests/architecture

.PHONY: fix
fix: $(VENV)/.dev  ## Format, and mend what lint can mend by itself.
	$(VENV)/bin/ruff format $(CODE)
	$(VENV)/bin/ruff check --fix $(CODE)

.PHONY: simulate
simulate: $(VENV)/.runtime  ## Look for a broken invariant in simulated clusters: make simulate SEEDS=0:2000
	$(PY) -m jepsen_like simulate --seeds $(SEEDS)

.PHONY: fuzz
fuzz: $(VENV)/.dev  ## Look for bytes that a parser cannot bear: make fuzz SECONDS=3600
	$(PY) -m tests.fuzz --seconds $(SECONDS)

.PHONY: bench
bench: $(VENV)/.bench  ## Fill docs/performance.md: three servers each of ours, etcd, ZooKeeper and NATS; a quarter of an hour, on a quiet machine.
	$(BENCHED)/bin/python -m benchmarks.peers --page

.PHONY: docs
docs: $(VENV)/.docs  ## Build the manual and the API reference into build/docs; fails on a broken link.
	$(PY) -m sphinx --quiet --fail-on-warning --fresh-env --conf-dir docs . build/docs
	@echo 'Open build/docs/docs/index.html'

.PHONY: wheel
wheel: $(VENV)/.dev  ## Build the wheel into dist/.
	$(PIP) wheel --no-deps --wheel-dir dist .

.PHONY: clean
clean:  ## Remove everything made here, the virtual environment too.
	rm -rf $(VENV) dist build .mypy_cache .pytest_cache .ruff_cache .hypothesis .coverage .coverage.*
	find $(CODE) -name __pycache__ -type d -prune -exec rm -rf {} +

# --- set-up -----------------------------------------------------------------------------------

$(VENV)/.made:
	@test -n '$(PYTHON)' || { \
		echo 'make: no Python 3.11 or newer found (tried: $(CANDIDATES)).' >&2; \
		echo '      Install one, or name it: make $(MAKECMDGOALS) PYTHON=/path/to/python3' >&2; exit 1; }
	@$(PYTHON) -c '$(NEW_ENOUGH)' || { \
		echo 'make: PYTHON=$(PYTHON) is not Python 3.11 or newer.' >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || { \
		echo 'make: $(PYTHON) lacks venv; on Debian: apt install python3-venv' >&2; exit 1; }
	$(PYTHON) -m venv $(VENV)
	@touch $@

$(VENV)/.runtime: $(VENV)/.made pyproject.toml
	$(PIP) install --editable .
	@touch $@

$(VENV)/.oldest: $(VENV)/.made pyproject.toml .ci/oldest.py
	$(PY) -m venv --clear $(OLDEST)
	$(PY) .ci/oldest.py >$(OLDEST)/constraints.txt
	$(OLDEST)/bin/python -m pip --disable-pip-version-check --quiet install --no-compile \
		--constraint $(OLDEST)/constraints.txt --editable '.[test,formats,secure]'
	@touch $@

$(VENV)/.bench: $(VENV)/.made pyproject.toml
	$(BENCH_PYTHON) -m venv --clear $(BENCHED)
	$(BENCHED)/bin/python -m pip --disable-pip-version-check --quiet install --editable '.[test]'
	@touch $@

$(VENV)/.docs: $(VENV)/.dev
	$(PIP) install --editable '.[docs]'
	@touch $@

$(VENV)/.dev: $(VENV)/.runtime
	$(PIP) install --editable '.[test,dev,formats,schemas,secure]'
	@touch $@
