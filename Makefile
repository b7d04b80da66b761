# Development tasks. `make help` lists them, and each target installs what it needs.
#
# The virtual environment in .venv is created once and reused. Nothing outside the tree is
# changed. PYTHON may name an interpreter: make test PYTHON=/opt/python3.15/bin/python3

VENV := .venv
PY := $(VENV)/bin/python
# The first of these that is 3.14 or newer.
CANDIDATES := python$(shell cat .python-version) python3 python3.15
NEW_ENOUGH := import sys; sys.exit(sys.version_info < (3, 14))
PYTHON ?= $(shell for each in $(CANDIDATES); do \
	$$each -c '$(NEW_ENOUGH)' >/dev/null 2>&1 && { echo $$each; break; }; done)
PIP := $(PY) -m pip --disable-pip-version-check --quiet
# Python compiles what it imports, which is a small part of what is installed.
INSTALL := $(PIP) install --no-compile
CODE := paxos transports statemachines jepsen_like tests $(wildcard spec docs/*.py benchmarks examples)
# The source is type-checked strictly; tests need no annotations.
TYPED := paxos transports statemachines jepsen_like $(wildcard spec)
# The examples are checked like a user's program: with default settings, importing their neighbors.
EXAMPLES_MYPY := --config-file= --check-untyped-defs --cache-dir .mypy_cache/examples examples
# Tests start hundreds of processes, which load much faster with cached bytecode.
unexport PYTHONDONTWRITEBYTECODE
# Two workers per `make test`: measured best on 2 cores; `make test WORKERS=8` on a larger machine.
WORKERS ?= 2
PYTEST := $(PY) -m pytest -n $(WORKERS)
SEEDS ?= 0:300
SECONDS ?= 60
# A second environment, with the oldest releases that pyproject.toml allows, and the smallest set
# of tests that exercises each dependency.
OLDEST := $(VENV)/oldest
OLDEST_TESTS := tests/cli/test_help.py tests/cli/config/test_import_formats.py \
	$(wildcard tests/codec/test_golden*.py) tests/codec/test_malformed_input.py \
	tests/codec/test_round_trip.py tests/transports/test_conformance.py \
	tests/jepsen_like/cli/test_report.py tests/jepsen_like/report/test_page.py \
	tests/jepsen_like/harness/test_plugin.py tests/jepsen_like/harness/apps/test_threads.py \
	tests/gateway/wire
# The tests of what differs between Python versions: bytecode, frames, the recursion limit,
# reference counts, garbage collection, annotations and threads. A name is the start of a file's
# name, in any subfolder.
find_tests = $(sort $(foreach name,$(2),$(shell find $(1) -name 'test_$(name)*.py')))
INTERPRETER_TESTS = \
	$(call find_tests,tests/statemachines/typed,code_walk constants decimal_context definitions \
		determinism freezegun handlers index_updates objects operators pending_fields \
		read_without_memory reports rows schema sets sharing stopping table_texts types) \
	$(call find_tests,tests/embedding,bad_requests host_ process_lifetime shared_objects slow_code) \
	$(call find_tests,tests/runtime,background code_fingerprint stalls standby) \
	$(call find_tests,tests/upgrade/typed,level_8 old_constants old_sets proxy_store) \
	tests/cluster/test_findings.py tests/core/serving/test_recursion.py tests/tasks/test_origin.py
# A third environment for `make bench`, with the distribution's interpreter if it is new enough.
# Most users have that one, and an interpreter built without optimization is slower.
BENCHED := $(VENV)/bench
BENCH_PYTHON ?= $(shell /usr/bin/python3 -c 'import ensurepip, venv; $(NEW_ENOUGH)' 2>/dev/null \
	&& echo /usr/bin/python3 || echo $(PYTHON))

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

.PHONY: help
help:  ## Show this list.
	@echo 'make <target>; each target installs what it needs into $(VENV) first.'
	@echo
	@awk -F ':.*## ' '/^[a-z]+:.*## / { printf "  %-11s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@echo
	@echo 'Try it out:      make demo    (under a minute)'
	@echo 'Before a commit: make fix check test'
	@echo 'One test:        $(VENV)/bin/python -m pytest tests/core -k promise'

.PHONY: demo
demo: $(VENV)/.runtime  ## Start three replicas, kill the leader under load, show that nothing is lost.
	$(VENV)/bin/paxos demo

.PHONY: test
test: $(VENV)/.dev  ## Run the fast tests, in a few minutes.
	$(PYTEST) --tier=fast

.PHONY: coverage
coverage: $(VENV)/.dev  ## Require that deterministic tests reach every branch of paxos/core and the codec.
	$(PYTEST) --cov --cov-report=term -m 'not hypothesis and not uncounted and not nightly' \
		tests/codec tests/core tests/paper

.PHONY: slow
slow: $(VENV)/.wheels  ## Run the slow tests that CI runs on this commit: make slow SHARE=3 SINCE=main
	$(PYTEST) --tier=ci $(if $(SHARE),--share=$(SHARE)) $(if $(SINCE),--since=$(SINCE))

.PHONY: nightly
nightly: $(VENV)/.wheels  ## Run every test and mutant, with fresh seeds and many more examples (hours).
	$(PY) -m pytest --tier=alone; status=$$?; \
		HYPOTHESIS_PROFILE=nightly $(PYTEST) --tier=all && exit $$status

.PHONY: oldest
oldest: $(VENV)/.oldest  ## Run a quick part of the tests with the oldest releases that pyproject.toml allows.
	# Old dependencies emit deprecation warnings that are not caused by our code.
	$(OLDEST)/bin/python -m pytest -q -W default $(OLDEST_TESTS)
	$(OLDEST)/bin/paxos demo

.PHONY: interpreter
interpreter: $(VENV)/.dev  ## Run the tests that depend on the Python version; see .ci/second-python.
	$(PYTEST) $(INTERPRETER_TESTS)

.PHONY: check
check: $(VENV)/.dev  ## Check formatting, lint, types and import layers, without changing files.
	$(VENV)/bin/ruff format --check $(CODE)
	$(VENV)/bin/ruff check $(CODE)
	$(VENV)/bin/mypy --strict $(TYPED)
	$(VENV)/bin/mypy $(EXAMPLES_MYPY)
	PYRIGHT_PYTHON_IGNORE_WARNINGS=1 $(VENV)/bin/pyright
	$(VENV)/bin/lint-imports --no-cache

.PHONY: fix
fix: $(VENV)/.dev  ## Format the code and apply the linter's fixes.
	$(VENV)/bin/ruff format $(CODE)
	$(VENV)/bin/ruff check --fix $(CODE)

.PHONY: proof
proof:  ## Prove the specifications with Ivy, which needs Python 3.10, and show that each rule is needed.
	.ci/proof

.PHONY: simulate
simulate: $(VENV)/.runtime  ## Check the invariants in simulated clusters: make simulate SEEDS=0:2000
	$(PY) -m jepsen_like simulate --seeds $(SEEDS)

.PHONY: fuzz
fuzz: $(VENV)/.dev  ## Fuzz the parsers: make fuzz SECONDS=3600
	$(PY) -m tests.fuzz --seconds $(SECONDS)

.PHONY: platforms
platforms: $(VENV)/.dev  ## Run the deployment files under real Docker, systemd and Kubernetes, as root: make platforms ONLY=compose
	PYTHON=$(abspath $(PY)) tests/deploy/platforms/run.sh $(ONLY)

.PHONY: bench
bench: $(VENV)/.bench  ## Benchmark against etcd, ZooKeeper, NATS, PySyncObj, SQLite and PostgreSQL, and under overload; update docs/internals/performance.md (one to two hours).
	@# PATH finds nats-server. Each benchmark runs even if an earlier one reports a failure.
	PATH="$(abspath $(BENCHED))/bin:$$PATH" $(BENCHED)/bin/python -m benchmarks.peers --page; \
		status=$$?; PATH="$(abspath $(BENCHED))/bin:$$PATH" \
		$(BENCHED)/bin/python -m benchmarks.peers --wide-area --page || status=$$?; \
		$(BENCHED)/bin/python -m benchmarks.embedded --page || status=$$?; \
		$(BENCHED)/bin/python -m benchmarks.conduit --page || status=$$?; \
		$(BENCHED)/bin/python -m benchmarks.tpcc --page || status=$$?; \
		$(BENCHED)/bin/python -m benchmarks.web --page || status=$$?; \
		$(BENCHED)/bin/python -m benchmarks.large_state --page || status=$$?; \
		$(BENCHED)/bin/python -m benchmarks.restarts --page || status=$$?; \
		$(BENCHED)/bin/python -m benchmarks.distance --page || status=$$?; \
		$(BENCHED)/bin/python -m benchmarks.overload --page && exit $$status

.PHONY: docs
docs: $(VENV)/.docs  ## Build the manual and the API reference into build/docs; fails on a broken link.
	$(PY) -m sphinx --quiet --fail-on-warning --fresh-env --conf-dir docs . build/docs
	@echo 'Open build/docs/docs/index.html'

.PHONY: wheel
wheel: $(VENV)/.dev  ## Build the wheel into dist/.
	$(PIP) wheel --no-deps --wheel-dir dist .

.PHONY: dist
dist: $(VENV)/.dev  ## Build the source distribution and the wheel into dist/, and verify them.
	.ci/release

.PHONY: release
release: $(VENV)/.wheels  ## Run CI, the proof and every test, and verify dist/ (hours; it resumes): make release JOBS=tests/core
	WORKERS=$(WORKERS) .ci/release-jobs $(JOBS)

.PHONY: clean
clean:  ## Remove all build output and the virtual environment.
	rm -rf $(VENV) dist build .mypy_cache .pytest_cache .ruff_cache .hypothesis .coverage .coverage.*
	find $(CODE) -name __pycache__ -type d -prune -exec rm -rf {} +

# --- set-up -----------------------------------------------------------------------------------

$(VENV)/.made:
	@test -n '$(PYTHON)' || { \
		echo 'make: no Python 3.14 or newer found (tried: $(CANDIDATES)).' >&2; \
		echo '      Install one, or name it: make $(MAKECMDGOALS) PYTHON=/path/to/python3' >&2; exit 1; }
	@$(PYTHON) -c '$(NEW_ENOUGH)' || { \
		echo 'make: PYTHON=$(PYTHON) is not Python 3.14 or newer.' >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || { \
		echo 'make: $(PYTHON) lacks venv; on Debian: apt install python3-venv' >&2; exit 1; }
	$(PYTHON) -m venv $(VENV)
	@touch $@

$(VENV)/.runtime: $(VENV)/.made pyproject.toml
	$(INSTALL) --editable .
	@touch $@

$(VENV)/.oldest: $(VENV)/.made pyproject.toml .ci/oldest.py
	$(PY) -m venv --clear $(OLDEST)
	$(PY) .ci/oldest.py >$(OLDEST)/constraints.txt
	$(OLDEST)/bin/python -m pip --disable-pip-version-check --quiet install --no-compile \
		--constraint $(OLDEST)/constraints.txt --editable '.[test,etcd,formats]'
	@touch $@

$(VENV)/.bench: $(VENV)/.made pyproject.toml
	$(BENCH_PYTHON) -m venv --clear $(BENCHED)
	$(BENCHED)/bin/python -m pip --disable-pip-version-check --quiet install --editable '.[test,etcd,s3,bench]'
	@touch $@

$(VENV)/.docs: $(VENV)/.dev
	$(INSTALL) --editable '.[docs]'
	@touch $@

# Tests build the wheels of earlier releases with hatchling, and have no network to fetch it.
$(VENV)/.dev: $(VENV)/.made pyproject.toml
	$(INSTALL) --editable '.[test,dev,etcd,formats,s3,schemas]' hatchling
	@touch $(VENV)/.runtime $@

# What the README, the quickstart and the tutorial install. Their tests have no network.
$(VENV)/.wheels: $(VENV)/.dev
	$(PIP) download --dest $(VENV)/wheels '.[test]' fastapi uvicorn hatchling
	@touch $@
