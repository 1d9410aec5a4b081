# `make` without a target lists the targets. Needs only make and Python 3.15 or 3.14.
# The durations of the tests are those on two slow cores of 2 GHz.
# To choose the interpreter: make test PYTHON=/path/to/python. It must be a Python 3.14, for
# rocksdict. By default it is the first in PATH, or else one that uv provides.
PYTHON ?=
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready
READY_TEST := $(VENV)/.ready-test
READY_DEV := $(VENV)/.ready-dev
# To run the demo with another file of records: make demo DATA=FILE.
DATA ?= examples/debian-packages.jsonl.xz
# make simulate runs SEEDS seeds, starting at FROM, in JOBS processes.
SEEDS ?= 300
FROM ?= 0
JOBS ?= 2
PROFILE ?= everything
# Options for a benchmark: make bench-etcd BENCH='--rounds 7 --only put-256,get-256'
BENCH ?=
# The duration of make soak.
SECONDS ?= 1800
# Options for make chaos-docker.
CHAOS ?= --duration 120

# Some environments disable Python's bytecode cache. Every node and command that a test starts would
# then recompile all of the source, and every run of pytest would recompile all tests.
unexport PYTHONDONTWRITEBYTECODE

# Releases are compiled, so the compiled build is measured and tested, outside the source tree.
COMPILED := build/compiled
COMPILED_READY := $(COMPILED)/.ready
COMPILED_PYTHON := "$(CURDIR)/$(COMPILED)/venv/bin/python"
RUN_COMPILED := cd $(COMPILED) && $(COMPILED_PYTHON) -m
SOURCES := $(shell find cluster kvstore -name '*.py')

# The earlier release that current nodes must work with, as a commit of this repository: 0.16.0.
RELEASE := ca066a17
RELEASED := build/released-$(RELEASE)
RELEASED_PYTHON := "$(CURDIR)/$(RELEASED)/venv/bin/python"
# A release that current nodes and clients must refuse: 0.9.0.
TOO_OLD := build/released-f76b453c
# Selects among the tests of make test-upgrade, as pytest's -k does.
UPGRADES ?=

# make test-changed and make coverage compare the checkout with this commit.
BASE ?= main
# Test files, folders and options of pytest, for make coverage, mutmut, durations and test-windows.
TESTS ?=
# The source file that make mutmut changes.
MODULE ?=

# Names of mutants, or options: make mutants MUTANTS='--since main'
MUTANTS ?=
# Names of models, or options: make models MODELS='commit --large'
MODELS ?=

.DEFAULT_GOAL := help
# All targets install into one environment.
.NOTPARALLEL:
.PRECIOUS: $(VENV)/pyvenv.cfg
.PHONY: FORCE help help-all environment lock demo test test-all test-changed test-slow test-no-clock test-real-clock test-nightly test-tools durations chaos installed test-environment compiled simulate models mutants coverage mutmut soak wheel test-compiled test-wheel quick-wheel test-wheel-built test-upgrade test-python315 test-installation test-windows test-arm64 test-kubernetes check format proto docs site release clean

# Two hash signs describe an everyday target, and three describe one that only help-all lists.
EVERYDAY := \#\#
RARE := \#\#\#
list = awk -F ':.*$(EVERYDAY) ' '/$(1)/ {printf "make %-17s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

help:
	@$(call list,^[a-z%-]+:.* $(EVERYDAY) )

help-all: ## Also list the parts of these targets, and the rarer ones
	@$(call list,^[a-z%-]+:.*$(EVERYDAY) )

environment: $(READY_DEV) ## Install all development packages in .venv (1.4 GB; needs a C compiler)

# Smaller and larger installations, which campaigns ask for by name.
installed: $(READY)
test-environment: $(READY_TEST)
compiled: $(COMPILED_READY)

# Runs every time, and replaces the environment only if PYTHON names another interpreter.
$(VENV)/pyvenv.cfg: FORCE
	@tools/create_venv.sh $(VENV) "$(PYTHON)"

# Each installation includes those above it. Stamp files come last, so a failed one is repeated.
INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check --constraint constraints.txt
PACKAGES := pyproject.toml constraints.txt $(VENV)/pyvenv.cfg
$(READY): $(PACKAGES)
	$(INSTALL) --no-compile --prefer-binary --editable .
	@touch $@

$(READY_TEST): $(PACKAGES)
	$(INSTALL) --no-compile --only-binary :all: --editable '.[redis]' --group test
	@touch $(READY) $@

# pip's cache may hold a uWSGI that is linked to another installation of Python. With more than one
# thread, uWSGI's build sometimes links before it has compiled everything.
$(READY_DEV): $(PACKAGES)
	@$(BIN)/python -m pip cache remove 'u[wW][sS][gG][iI]' >/dev/null 2>&1 || true
	CPUCOUNT=1 $(INSTALL) --no-compile --prefer-binary --editable '.[http,parquet,redis,s3,telemetry]' --group dev
	@touch $(READY) $(READY_TEST) $@

lock: $(VENV)/pyvenv.cfg ## Pin the newest allowed versions of all packages in constraints.txt
	$(INSTALL) uv
	$(BIN)/python -m tools.lock_packages

demo: $(READY) ## Start three nodes, load real data, kill a leader, and check that nothing is lost
	@PATH="$(CURDIR)/$(BIN):$$PATH" bash examples/demo.sh "$(DATA)"

# Tests of real nodes spend much of their time waiting, so there are more workers than cores.
PYTEST := $(BIN)/python -m pytest --dist worksteal
TOOLS := tests/proof tests/mutants tests/checks
WITHOUT_TOOLS := $(TOOLS:%=--ignore %)
CLIENT_TESTS := tests/client tests/process/keys tests/compat/test_programs.py tests/testing/test_plugin.py tests/test_lazy_imports.py tests/test_introspection.py
# CI runs the client's slow tests only once, on Python 3.15.
WITHOUT_CLIENT = $(if $(CLIENT_ELSEWHERE),$(CLIENT_TESTS:%=--ignore %))

test: $(READY_TEST) ## Run the fast tests of the product, and a few on real nodes (4 minutes)
	$(PYTEST) --numprocesses 3 $(WITHOUT_TOOLS) --stage quick -m 'not slow and not chaos'

test-all: test test-slow test-tools ## Run test, test-slow and test-tools (50 minutes; installs 1.4 GB; needs a C compiler)

# pytest exits with 5 if all of the selected tests are nightly or chaos tests.
test-changed: check ## Run make check, and the tests of the packages changed since BASE (BASE=main)
	@tests=$$($(BIN)/python -m tools.changed_tests $(BASE)) || exit; \
		echo "tests for the changes since $(BASE): $${tests:-none}"; \
		test -z "$$tests" || $(PYTEST) --numprocesses 4 -m 'not nightly and not chaos' $$tests || test $$? = 5

test-slow: test-no-clock test-real-clock ### Run the other tests of the product, with a sample of each campaign (39 minutes)

SLOW := slow and not nightly and not chaos
test-no-clock: $(READY_DEV) ### Run the part of test-slow that is pure or simulated (11 minutes)
	$(PYTEST) --numprocesses 2 $(WITHOUT_TOOLS) --stage no-clock -m '$(SLOW) and no_clock'

# Each file runs in one worker, so that its tests share one cluster.
test-real-clock: $(READY_DEV) ### Run the rest of test-slow, mostly on real nodes (28 minutes)
	$(PYTEST) --numprocesses 5 --dist loadfile --no-loadscope-reorder --longest-first \
		$(WITHOUT_TOOLS) $(WITHOUT_CLIENT) --stage real-clock -m '$(SLOW) and not no_clock'

test-nightly: $(READY_DEV) ### Run the rest of the campaigns in tests/nightly.toml (35 minutes)
	$(PYTEST) --numprocesses 4 -m 'nightly and not chaos'

test-tools: $(READY_DEV) ### Test the simulator, chaos, the judge, the mutants and this Makefile (4 minutes)
	$(PYTEST) --numprocesses 2 $(TOOLS)

durations: $(READY_DEV) ### Update tests/durations.txt, by timing TESTS= or else from the last .ci/run
	test -z "$(TESTS)" || { mkdir -p build && rm -f build/times && TEST_TIMES=build/times \
		$(PYTEST) --numprocesses 2 -m 'not chaos and not nightly' $(TESTS); }
	$(BIN)/python -m tests.support.durations $(if $(TESTS),build/times,build/ci/times)

CAMPAIGN = @JOBS=$(JOBS) CHAOS='$(CHAOS)' PATH="$(abspath $(BIN)):$$PATH" python tools/campaigns.py $@
chaos-%: $(VENV)/pyvenv.cfg ## Run a campaign of tests/campaigns.toml, such as chaos-redis; chaos-list names them
	$(CAMPAIGN)

chaos: $(VENV)/pyvenv.cfg ### Run the campaign with all kinds of faults
	$(CAMPAIGN)

# Uses the compiled build if it is up to date. Compiling takes minutes, so this target compiles only
# for 1,000 seeds or more, where it pays off.
SIMULATE = kvstore simulate --seeds $(SEEDS) --from $(FROM) --profile $(PROFILE) --jobs $(JOBS)
simulate: $(READY) ## Run clusters in simulation, with faults (SEEDS=, FROM=, PROFILE=, JOBS=)
	@if test $(SEEDS) -ge 1000 && command -v cc >/dev/null; then $(MAKE) $(COMPILED_READY); fi
	@if test -e $(COMPILED_READY) && \
		test -z "$$(find *.toml cluster kvstore -name '*.[pt][yo]*' -newer $(COMPILED_READY))"; \
		then $(RUN_COMPILED) $(SIMULATE); else $(BIN)/$(SIMULATE); fi

models: $(VENV)/pyvenv.cfg ## Check the models of the transactions exhaustively (90 seconds; needs Spin; MODELS=)
	$(BIN)/python -m tests.models $(MODELS)

mutants: $(READY_DEV) ## Plant known bugs and report which test finds each (an hour)
	$(BIN)/python -m tools.mutants $(MUTANTS)

# Measuring makes tests 2.5 times as slow, so some may fail. The list is still worth reading.
coverage: export COVERAGE_ROOT := $(CURDIR)
coverage: export COVERAGE_FILE := $(CURDIR)/build/coverage/data
coverage: $(READY_DEV) ## List the branches changed since BASE that no test runs (BASE=main, TESTS=)
	rm -rf build/coverage && mkdir -p build/coverage
	-$(BIN)/coverage run -m pytest -m 'not nightly and not chaos' \
		$(or $(TESTS),$$($(BIN)/python -m tools.changed_tests $(BASE)))
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage xml --quiet -o build/coverage/coverage.xml
	$(BIN)/diff-cover build/coverage/coverage.xml --branch-coverage --include-untracked --compare-branch $(BASE)

mutmut: $(READY_DEV) ## List the automatic changes to one module that its tests miss (MODULE=, TESTS=)
	$(BIN)/python -m tools.surviving_mutants $(MODULE) $(TESTS)

wheel: $(VENV)/pyvenv.cfg ## Build the release wheel, compiled by mypyc (5 minutes; needs a C compiler)
	$(INSTALL) build
	rm -rf dist
	tools/build_wheel.sh dist $(BIN)/python

# An environment with the compiled wheel, and the packages of .venv. Commands run in its directory, because at the top of the
# checkout kvstore/ would shadow the installed package.
$(COMPILED_READY): pyproject.toml hatch.toml tools/patch_mypyc.py $(SOURCES) $(VENV)/pyvenv.cfg | $(READY_DEV)
	rm -rf $(COMPILED)
	tools/build_wheel.sh $(COMPILED)/dist $(BIN)/python
	$(BIN)/python tools/layer_environment.py $(COMPILED)/venv $(COMPILED)/dist/*.whl
	ln -s ../../benchmarks ../../docs ../../examples ../../monitoring $(COMPILED)
	@touch $@

test-compiled: $(COMPILED_READY) ### Compare compiled and interpreted simulations, and run the process tests compiled (10 minutes)
	$(BIN)/python -m tools.same_traces --against $(COMPILED_PYTHON)
	rm -rf $(COMPILED)/tests $(COMPILED)/pyproject.toml
	cp -r tests pyproject.toml $(COMPILED)
	$(RUN_COMPILED) pytest tests/process tests/local tests/proof/chaos tests/hosts \
		-m 'process and not chaos' --numprocesses 2 --dist worksteal
	$(RUN_COMPILED) pytest tests/client/sync/test_interrupts.py

# Without C optimization, which would take most of the time, and in a folder of its own.
test-wheel: ### Build the wheel quickly, and test it in real hosts, over IPv6 and under interrupts (7 minutes)
	$(MAKE) --no-print-directory test-wheel-built COMPILED=build/unoptimized OPTIMIZE=no

quick-wheel:
	$(MAKE) --no-print-directory build/unoptimized/.ready COMPILED=build/unoptimized OPTIMIZE=no

test-wheel-built: $(COMPILED_READY)
	$(BIN)/python -m tools.same_traces --against $(COMPILED_PYTHON) --seeds 3
	PATH="$(CURDIR)/$(COMPILED)/venv/bin:$$PATH" tests/deploy/compiled_check.sh
	rm -rf $(COMPILED)/tests $(COMPILED)/pyproject.toml
	cp -r tests pyproject.toml $(COMPILED)
	$(RUN_COMPILED) pytest tests/hosts tests/client/sync/test_interrupts.py tests/process/test_ipv6.py \
		tests/codec/test_fence.py tests/process/keys/test_fenced_writes.py \
		-m 'not nightly and not chaos' --numprocesses 2 --dist worksteal

# The last release needs today's Python. Earlier ones run on 3.11, if this machine has it.
build/released-%/.ready: $(VENV)/pyvenv.cfg
	@git cat-file -e $* || { echo "commit $* is missing: git fetch --unshallow" >&2; exit 2; }
	rm -rf $(@D) && mkdir -p $(@D)/source
	git archive $* | tar -x -C $(@D)/source
	for python in $(if $(filter-out $(RELEASE),$*),python3.11 /usr/bin/python3.11) $(BIN)/python; do \
		$$python -m venv --clear $(@D)/venv 2>/dev/null && break; done
	$(@D)/venv/bin/python -m pip install --quiet --constraint constraints.txt $(@D)/source
	@touch $@

test-upgrade: $(READY_DEV) $(RELEASED)/.ready $(TOO_OLD)/.ready ## Test a rolling upgrade under load, and everyday scripts of the last release (9 minutes)
	RELEASED_COMMIT=$(RELEASE) KVSTORE_RELEASED_PYTHON=$(RELEASED_PYTHON) \
		KVSTORE_TOO_OLD_PYTHON="$(CURDIR)/$(TOO_OLD)/venv/bin/python" $(BIN)/python -m pytest \
		tests/compat/test_rolling_upgrade.py tests/compat/test_downgrade.py tests/compat/test_too_old_release.py \
		tests/compat/test_shared_backup.py tests/compat/test_everyday_scripts.py -m chaos -k '$(UPGRADES)'

# Users have Python 3.15, on which nodes cannot run. Their packages go into a cache of this target.
PYTHON_315 ?= python3.15
VENV_315 := build/python315
$(VENV_315)/.ready: pyproject.toml constraints.txt
	$(PYTHON_315) -m venv --clear $(@D)
	$(subst $(BIN),$(@D)/bin,$(INSTALL)) --no-compile --only-binary :all: --editable '.[redis,telemetry]' --group test pandas polars trio
	@touch $@

test-python315: $(READY_DEV) $(VENV_315)/.ready ### Run the client's tests, and the README in a new installation, on Python 3.15 (4 minutes)
	XDG_CACHE_HOME="$(CURDIR)/$(VENV_315)/cache" PIP_CONSTRAINT=constraints.txt $(VENV_315)/bin/kvstore local prepare
	XDG_CACHE_HOME="$(CURDIR)/$(VENV_315)/cache" $(VENV_315)/bin/python -m pytest --numprocesses 3 --dist loadfile \
		-m 'not nightly and not chaos' $(CLIENT_TESTS)
	INSTALLATION_CONSTRAINTS=constraints.txt $(BIN)/python -m pytest tests/deploy/test_installation.py -m chaos -k 'wheel and uv_tool'

test-installation: $(READY_DEV) ### Run the README with the newest packages: from a wheel and from git, with pip and with uv (5 minutes)
	$(BIN)/python -m pytest tests/deploy/test_installation.py -m chaos

# A Python of another platform with this checkout, under Wine or qemu.
build/windows/.ready build/arm64/.ready: build/%/.ready: tests/platforms/install.sh pyproject.toml $(SOURCES) | $(READY_TEST)
	tests/platforms/install.sh $* $(@D) $(BIN)/python
	@touch $@

# In its user namespace, pytest could not delete all that earlier runs left in the shared directory.
test-windows: build/windows/.ready ### Run both clients and all commands under Wine, against Linux nodes (30 minutes; needs Debian, micromamba, and root or Wine)
	tests/platforms/in_own_network.sh $(BIN)/python -m pytest tests/platforms -m chaos -k test_windows \
		--basetemp "$$(mktemp -d)" $(TESTS)

test-arm64: build/arm64/.ready ### Form one cluster of x86-64 nodes and of ARM64 nodes under qemu (5 minutes; needs Debian and micromamba)
	$(BIN)/python -m pytest tests/platforms/test_arm64.py -m chaos

test-kubernetes: $(READY_DEV) ### Run the Helm chart in Kubernetes while a client writes (25 minutes; CONTEXT=, IMAGE=, NEXT_IMAGE=, RELEASED_IMAGE=)
	@test -n "$(CONTEXT)" -a -n "$(IMAGE)" -a -n "$(NEXT_IMAGE)" -a -n "$(RELEASED_IMAGE)" || { echo "name a \
	context of kubectl, two images of this checkout, and one of commit $(RELEASE): make $@ \
	CONTEXT=NAME IMAGE=kvstore:a NEXT_IMAGE=kvstore:b RELEASED_IMAGE=kvstore:0.16.0" >&2; exit 2; }
	KUBERNETES_TEST_CONTEXT=$(CONTEXT) KUBERNETES_TEST_IMAGE=$(IMAGE) KUBERNETES_TEST_NEXT_IMAGE=$(NEXT_IMAGE) \
		KUBERNETES_TEST_RELEASE=$(RELEASE) KUBERNETES_TEST_RELEASED_IMAGE=$(RELEASED_IMAGE) \
		$(BIN)/python -m pytest tests/kubernetes -m chaos -s -vv --durations=0

bench-%: $(COMPILED_READY) ## Measure the compiled build: bench-etcd, bench-costs, ... (python -m benchmarks --help)
	$(RUN_COMPILED) benchmarks $* $(BENCH)

bench-etcd: override BENCH += --build interpreted="$(CURDIR)/$(BIN)/python"

soak: $(COMPILED_READY) ### Check that resource use and latency stay flat over half an hour of load (SECONDS=)
	$(RUN_COMPILED) benchmarks soak --seconds $(SECONDS) $(BENCH)

check: $(READY_DEV) ## Check lint, types, import rules, generated code, generated docs and mutants (seconds)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/python -m tools.check_boundaries
	$(BIN)/python -m tools.check_test_imports
	$(BIN)/python tools/generate_proto.py --check
	$(BIN)/python -m tools.generate_api_docs --check
	$(BIN)/python -m tools.generate_commands_page --check
	$(BIN)/python -m tools.generate_limits_page --check
	$(BIN)/python -m tools.generate_metrics_page --check
	$(BIN)/python -m tools.generate_redis_page --check
	$(BIN)/python -m tools.generate_settings_page --check
	$(BIN)/python -m tools.mutants --check

format: $(READY_TEST) ## Format the code
	$(BIN)/ruff check --fix-only .
	$(BIN)/ruff format .

proto: $(VENV)/pyvenv.cfg ### Generate kvstore/generated from proto/
	$(BIN)/python tools/generate_proto.py

docs: $(READY_TEST) ## Generate the sync client, and the reference of the API, commands, limits, metrics and settings
	$(BIN)/python -m tools.generate_api_docs
	$(BIN)/python -m tools.generate_commands_page
	$(BIN)/python -m tools.generate_limits_page
	$(BIN)/python -m tools.generate_metrics_page
	$(BIN)/python -m tools.generate_redis_page
	$(BIN)/python -m tools.generate_settings_page

site: $(READY_DEV) ## Build the documentation as a web site in build/site; a broken link fails
	rm -rf build/site build/doctrees
	$(BIN)/sphinx-build --quiet --fail-on-warning --conf-dir docs --doctree-dir build/doctrees . build/site
	@echo "open build/site/index.html"

# Takes the compiled wheel that the benchmarks and test-compiled use.
release: site $(COMPILED_READY) ## Build the distributions, the chart's package and the site in dist/; publish nothing
	$(INSTALL) --group release
	PATH="$(CURDIR)/$(BIN):$$PATH:$(CURDIR)/build/programs/bin" \
		tools/build_release.sh $(COMPILED)/dist/*.whl build/site

clean: ## Remove the virtual environments, build output and all caches
	rm -rf $(VENV) build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache .coverage
