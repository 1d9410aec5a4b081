# `make` alone says what there is. Needs Python 3.11 or newer and make; nothing else is presumed.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready
READY_DEV := $(VENV)/.ready-dev
# The demonstration takes another file of records by make demo DATA=FILE.
DATA ?= examples/debian-packages.jsonl.xz
# make simulate runs so many seeds, from FROM on, in JOBS processes.
SEEDS ?= 300
FROM ?= 0
JOBS ?= 2
PROFILE ?= everything
# make bench-etcd BENCH='--pairs 7 --only put-256,get-256', and the like for the others.
BENCH ?=
# make soak runs for so long.
SECONDS ?= 1800

# Some environments forbid Python to keep compiled modules: then every node and every command that a
# test starts would compile all of the source anew, and each run of pytest all tests.
unexport PYTHONDONTWRITEBYTECODE

# What is released is compiled, and measured and tested as such, outside of the sources.
COMPILED := build/compiled
COMPILED_READY := $(COMPILED)/.ready
COMPILED_PYTHON := $(CURDIR)/$(COMPILED)/venv/bin/python
RUN_COMPILED := cd $(COMPILED) && $(COMPILED_PYTHON) -m
SOURCES := $(shell find cluster kvstore -name '*.py')

# What nodes of today have to work with, from this repository's own history: 0.2.0. For
# 0.1.0: make test-upgrade RELEASE=f8b6424
RELEASE := 6831d8e8
RELEASED := build/released-$(RELEASE)
RELEASED_PYTHON := $(CURDIR)/$(RELEASED)/venv/bin/python

# Some mistakes only: make mutants MUTANTS='commit-moves-back retry-applied-again'
MUTANTS ?=

.DEFAULT_GOAL := help
.PHONY: help environment demo test test-processes test-units test-tools chaos chaos-redis chaos-docker chaos-storage simulate mutants soak wheel test-compiled test-upgrade test-installation test-kubernetes check format proto docs clean

help: ## Say what there is to make
	@awk -F ':.*## ' '/^[a-z%-]+:.*## / {printf "make %-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

environment: $(READY_DEV) ## Make the virtual environment .venv

# Made again whenever the dependencies change. A stamp comes last: a half-made one does not count.
$(READY): pyproject.toml
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11) and "kvstore needs Python 3.11 or newer; name one by make PYTHON=...")'
	test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install --quiet --editable .
	@touch $(READY)

$(READY_DEV): $(READY)
	$(BIN)/python -m pip install --quiet --editable '.[dev]'
	@touch $(READY_DEV)

demo: $(READY) ## Start three nodes, load real data, kill a leader, see that nothing is lost
	@PATH="$(CURDIR)/$(BIN):$$PATH" examples/demo.sh "$(DATA)"

# These test tools, not the product: `kvstore simulate`, `kvstore chaos`, the judge and `make
# mutants`, and whether they find the mistakes that are planted for them. Most runs of simulated
# clusters are here, too: `make test` has time for a few only.
TESTS_OF_TOOLS := tests/chaos_tool tests/judge tests/mutants tests/report tests/workloads \
	tests/process/test_chaos.py $(patsubst %,tests/simulation/test_%.py,\
	command engine_faults guests leadership lease_reads load mixed planted_faults planted_moves \
	profiles replay smooth_moves transactions users watchers)
PROCESS_TESTS = $(filter-out $(TESTS_OF_TOOLS) $(TESTS_OF_TOOLS:%=%/%),\
	$(shell grep -rl --include='*.py' 'mark\.process' tests))

# Tests of real processes wait for nodes, a third of their time. The others run in these pauses,
# at the same priority: at a lower one they would stall for longer than their timeouts.
test: $(READY_DEV) ## Run all fast tests of the product (minutes)
	$(MAKE) --no-print-directory --jobs 2 test-processes test-units

test-processes: $(READY_DEV)
	$(BIN)/python -m pytest $(PROCESS_TESTS) \
		-m 'process and not chaos' --numprocesses 3 --dist worksteal

test-units: $(READY_DEV)
	$(BIN)/python -m pytest tests $(TESTS_OF_TOOLS:%=--ignore=%) \
		-m 'not process and not chaos' --numprocesses 3 --dist worksteal

test-tools: $(READY_DEV) ## Run more simulations, and see that the tools find planted mistakes (3 minutes)
	$(BIN)/python -m pytest $(TESTS_OF_TOOLS) --numprocesses 2 --dist worksteal

# KVSTORE_CHAOS_ROUNDS=N: so many runs of kvstore chaos, two minutes each, instead of ten;
# KVSTORE_CHAOS_KILLS=N: so many deaths of leaders instead of twenty; KVSTORE_CHAOS_PASSES=N: so
# many times from three nodes to six and back instead of ten. As root, so that disks can be filled.
chaos: $(READY_DEV) ## Break real clusters in all ways, and let them grow and shrink meanwhile (40 minutes)
	$(BIN)/python -m pytest tests/chaos/test_kill_rounds.py tests/chaos/test_exactly_once_rounds.py \
		tests/chaos/test_outages.py tests/chaos/test_elastic_rounds.py tests/chaos/test_chaos_runs.py \
		tests/chaos/test_near_cache_rounds.py tests/chaos/test_backup_rounds.py \
		tests/mirror/test_command.py -m chaos -s

chaos-redis: $(READY_DEV) ## Kill nodes and Redis gateways under MULTI, scripts, queues and Celery (5 minutes)
	$(BIN)/python -m pytest tests/chaos/test_redis_rounds.py tests/redis/libraries -m chaos -s

chaos-docker: $(READY) ## Break a cluster of containers for two minutes, and judge it; needs Docker
	$(BIN)/kvstore chaos --compose docker-compose.yml --duration 120

chaos-storage: $(READY_DEV) ## Kill nodes while logs and tables turn over, damage files: is anything lost? (an hour)
	$(BIN)/python -m pytest tests/chaos/test_storage_rounds.py tests/chaos/test_damage_rounds.py \
		tests/chaos/test_damage_to_all.py tests/process -m chaos -s

# The fastest form there is: compiled, if it is as new as the sources. To compile takes minutes, which
# many seeds give back.
SIMULATE = kvstore simulate --seeds $(SEEDS) --from $(FROM) --profile $(PROFILE) --jobs $(JOBS)
simulate: $(READY) ## Run clusters in simulation, with faults (SEEDS=, FROM=, PROFILE=, JOBS=)
	@if test $(SEEDS) -ge 1000 && command -v cc >/dev/null; then $(MAKE) $(COMPILED_READY); fi
	@if test -e $(COMPILED_READY) && \
		test -z "$$(find pyproject.toml cluster kvstore -name '*.[pt][yo]*' -newer $(COMPILED_READY))"; \
		then $(RUN_COMPILED) $(SIMULATE); else $(BIN)/$(SIMULATE); fi

mutants: $(READY_DEV) ## Plant known mistakes and say which test finds each (an hour)
	$(BIN)/python -m tools.mutants $(MUTANTS)

wheel: $(READY_DEV) ## Build the wheel that is released: compiled by mypyc (5 minutes; needs a C compiler)
	rm -rf dist
	tools/build_wheel.sh dist $(BIN)/python

# An environment with that wheel, and what is run in it: not beside kvstore/, which would come first.
$(COMPILED_READY): pyproject.toml $(SOURCES) | $(READY_DEV)
	rm -rf $(COMPILED)
	tools/build_wheel.sh $(COMPILED)/dist $(BIN)/python
	$(BIN)/python -m venv $(COMPILED)/venv
	$(COMPILED_PYTHON) -m pip install --quiet "$$(ls $(COMPILED)/dist/*.whl)[dev]"
	ln -s ../../benchmarks ../../examples ../../monitoring $(COMPILED)
	@touch $@

test-compiled: $(COMPILED_READY) ## See that the compiled form does the same, event by event, and serves (10 minutes)
	$(BIN)/python -m tools.same_traces --against $(COMPILED_PYTHON)
	rm -rf $(COMPILED)/tests $(COMPILED)/pyproject.toml
	cp -r tests pyproject.toml $(COMPILED)
	$(RUN_COMPILED) pytest tests/process -m 'process and not chaos' \
		--numprocesses 2 --dist worksteal

$(RELEASED)/.ready:
	@git cat-file -e $(RELEASE) || { echo "commit $(RELEASE) is missing: git fetch --unshallow" >&2; exit 2; }
	rm -rf $(RELEASED) && mkdir -p $(RELEASED)/source
	git archive $(RELEASE) | tar -x -C $(RELEASED)/source
	$(PYTHON) -m venv $(RELEASED)/venv
	$(RELEASED_PYTHON) -m pip install --quiet $(RELEASED)/source
	@touch $@

test-upgrade: $(READY_DEV) $(RELEASED)/.ready ## Replace the nodes of a released cluster one by one under load (4 minutes; RELEASE=)
	RELEASED_COMMIT=$(RELEASE) KVSTORE_RELEASED_PYTHON=$(RELEASED_PYTHON) $(BIN)/python -m pytest \
		tests/compat/test_rolling_upgrade.py -m chaos

test-installation: $(READY_DEV) ## Run the README's commands with the wheel, and with an installation from git (2 minutes)
	$(BIN)/python -m pytest tests/deploy/test_installation.py -m chaos

test-kubernetes: $(READY_DEV) ## Run the Helm chart in a Kubernetes, while a client writes (10 minutes; CONTEXT=, IMAGE=, NEXT_IMAGE=)
	@test -n "$(CONTEXT)" -a -n "$(IMAGE)" -a -n "$(NEXT_IMAGE)" || { echo "name a context of \
	kubectl and two images: make $@ CONTEXT=NAME IMAGE=kvstore:a NEXT_IMAGE=kvstore:b" >&2; exit 2; }
	KUBERNETES_TEST_CONTEXT=$(CONTEXT) KUBERNETES_TEST_IMAGE=$(IMAGE) KUBERNETES_TEST_NEXT_IMAGE=$(NEXT_IMAGE) \
		$(BIN)/python -m pytest tests/kubernetes -m chaos -s -vv --durations=0

bench-%: $(COMPILED_READY) ## Measure the compiled build: bench-etcd, bench-costs, ... (python -m benchmarks --help)
	$(RUN_COMPILED) benchmarks $* $(BENCH)

soak: $(COMPILED_READY) ## Is anything still growing after half an hour of load? (SECONDS=)
	$(RUN_COMPILED) benchmarks soak --seconds $(SECONDS) $(BENCH)

check: $(READY_DEV) ## Lint, types, import rules, generated code and pages (seconds)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/python tools/generate_proto.py --check
	$(BIN)/python -m tools.generate_api_docs --check
	$(BIN)/python -m tools.generate_metrics_page --check
	$(BIN)/python -m tools.generate_redis_page --check

format: $(READY_DEV) ## Format the code
	$(BIN)/ruff check --fix-only .
	$(BIN)/ruff format .

proto: $(READY_DEV) ## Generate kvstore/generated from proto/
	$(BIN)/python tools/generate_proto.py

docs: $(READY_DEV) ## Write docs/api.md from the docstrings, and the lists in docs/metrics.md
	$(BIN)/python -m tools.generate_api_docs
	$(BIN)/python -m tools.generate_metrics_page
	$(BIN)/python -m tools.generate_redis_page

clean: ## Remove the virtual environments, what was built and all caches
	rm -rf $(VENV) build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache .coverage
