# `make up` and `make test` need Python 3.11 or later and make, nothing else.
# Every target is repeatable, and skips work that is already done. This file must work with GNU make 3.81 (macOS).
#
# A target with a `##` comment is phony, and belongs to the preceding `##@` heading. `make help` prints those of this
# file, and each included file has a help target of its own.
# Targets have relative paths, because make splits a name at white space. Recipes use "$$PWD" for an absolute path.

PYTHON ?= "$$(tools/choose-python)"
VENV := .venv
BIN := $(VENV)/bin
STAMPS := $(VENV)/.stamps
PROTOS := $(shell find proto -name '*.proto' 2>/dev/null)
COMMA := ,

# The suites start hundreds of processes: without its cache, Python would compile the sources in each of them.
unexport PYTHONDONTWRITEBYTECODE

INCLUDED := $(wildcard tools/make/*.mk) examples/analytics/analytics.mk
DOCUMENTED_TARGET := ^[a-z0-9-]+:.*\#\#
DOCUMENTED_TARGETS := $(shell awk -F : '/$(DOCUMENTED_TARGET)/ {print $$1}' Makefile $(INCLUDED))

.DEFAULT_GOAL := help
.PHONY: $(DOCUMENTED_TARGETS)

##@ Running

# Returns the stamps of the packages that the services in $1 need, and of those that are already installed, so that
# they also follow changes of the lock files. The development dependencies include every extra.
EXTRAS := $(basename $(notdir $(wildcard requirements/extras/*.lock)))
extra_stamps = $(addprefix $(STAMPS)/extra-,$(filter $1 $(if $(filter opensearch elasticsearch,$1),search) $(if $(filter all,$1),$(filter-out postgres,$(EXTRAS))),$(EXTRAS)))
runtime_stamps = $(STAMPS)/proto $(or $(wildcard $(STAMPS)/dependencies),$(call extra_stamps,$1) $(wildcard $(call extra_stamps,$(EXTRAS))))

up: setup-runtime ## start a local cluster and print its addresses (SERVICES=all adds the optional services)
	@$(BIN)/orrery up --detach $(if $(SERVICES),--services $(SERVICES))

down: $(STAMPS)/proto ## stop the local cluster
	@$(BIN)/orrery down

# Options for the cluster that `make example` starts, such as UP="--port-base 30000". $ORRERY_DATA_DIR sets its directory.
UP ?=

# `orrery up` rejects a gateway setting if --services leaves out the gateway.
UP_WORDS = $(subst =, ,$(subst $(COMMA), ,$(UP)))
UP_HAS_GATEWAY = $(if $(filter --services,$(UP_WORDS)),$(filter gateway all,$(UP_WORDS)),yes)
EXAMPLE_ROUTES = $(if $(UP_HAS_GATEWAY),--set gateway.routes_file="$$PWD/examples/routes.toml")

# The programs that `make example` runs: the orders example calls three others.
PROGRAMS = $(NAME) $(if $(filter orders,$(NAME)),events rides notify)
EXAMPLE = build/examples/$(NAME)

example: $(call runtime_stamps,$(UP_WORDS) $(if $(filter isolation,$(NAME)),postgres) $(if $(filter notify,$(NAME)),notifications)) build/client/.stamp ## run an application from examples/ with its workers, starting a cluster if needed (NAME=events)
	@test -f "examples/$(NAME)/__main__.py" || { echo "NAME is one of:$(patsubst examples/%/__main__.py, %,$(wildcard examples/*/__main__.py))"; exit 1; }
	@$(MAKE) --no-print-directory --silent $(EXAMPLE)/.stamp
	@$(BIN)/orrery status >/dev/null 2>&1 || \
		$(BIN)/orrery up --detach $(UP) $(if $(wildcard $(or $(ORRERY_DATA_DIR),.orrery)/state.json),,$(EXAMPLE_ROUTES)) >/dev/null
	@$(if $(filter isolation,$(NAME)),$(BIN)/orrery up --detach --services postgres >/dev/null)
	@$(if $(filter notify,$(NAME)),$(BIN)/orrery up --detach --services mail >/dev/null)
	@eval "$$($(BIN)/orrery env)"; workers=; \
		for program in $(PROGRAMS) $(filter-out isolation,$(PROGRAMS)) $(filter cart,$(NAME)); do $(EXAMPLE)/bin/python -m examples.$$program & workers="$$workers $$!"; done; \
		trap "kill $$workers 2>/dev/null" INT TERM; wait; wait

##@ Development

setup: $(STAMPS)/dependencies $(STAMPS)/proto ## install all locked dependencies and tools into .venv, and generate the stubs

# The number of test processes. The default is the number of cores plus one, because some tests wait for subprocesses.
# WORKERS=1 runs the tests sequentially in one process.
WORKERS ?= $(shell expr $$(getconf _NPROCESSORS_ONLN) + 1)
PYTEST = $(BIN)/python -m pytest -q $(PYTEST_ARGUMENTS)
PYTEST_ON_ALL_CORES = $(PYTEST) --numprocesses $(if $(filter 1,$(WORKERS)),0,$(WORKERS)) --maxprocesses 8 --dist worksteal

TESTED_SERVICES = $(sort $(patsubst services/%/spec.py,%,$(wildcard services/*/spec.py)))
ifneq ($(and $(filter test test-all test-slow,$(MAKECMDGOALS)),$(filter-out $(TESTED_SERVICES),$(SERVICE))),)
$(error unknown service "$(SERVICE)"; SERVICE is one of: $(TESTED_SERVICES))
endif

test: ## run the unit tests that are not marked slow (SERVICE=cache selects one service; WORKERS=2)
test-slow: ## run only the slow unit tests (SERVICE=cache)
test-all: ## run all unit tests: those of test and of test-slow (SERVICE=cache)

# `make test` lists the tests that may need the marker.
test: TEST_OPTIONS = -m "not slow" --durations 5 --durations-min 3
test-slow: TEST_OPTIONS = -m slow
test test-slow test-all: setup
	@$(BIN)/python -m tests.unit.warm_caches
	@$(PYTEST_ON_ALL_CORES) $(TEST_OPTIONS) $(SERVICE:%=tests/unit/services/%)

lint: setup ## run ruff and import-linter, and check regular expressions, docstrings and file references
	@$(BIN)/ruff check --quiet .
	@$(BIN)/ruff format --check --quiet .
	@$(BIN)/lint-imports
	@$(BIN)/python -m tools.regexes
	@$(BIN)/python -m tools.docstrings
	@$(BIN)/python -m tools.references

types: setup ## run mypy --strict
	@$(BIN)/mypy
	@MYPYPATH=examples/shop:examples/ledger $(BIN)/mypy --disable-error-code no-any-unimported \
		--module shop_fixed --module conftest --module test_shop --module test_ledger

format: setup ## format the sources
	@$(BIN)/ruff check --quiet --fix . ; $(BIN)/ruff format --quiet .

ci: ## run lint, types, the unit tests and the suites of the next group (ROTATION=3 selects a turn of the tests; FULL=1 runs all turns, and compose-test)
	@.ci/run

clean: ## remove the virtual environment and everything generated
	rm -rf "$(VENV)" cluster/pb build .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache

##@ Suites in CI

# The seeds that `make sim` runs for each scenario.
SEEDS ?= 1..4
sim: DETERMINISM_SEEDS = 1..10
sim: setup sim-determinism ## run the simulated clusters, all scenarios (SEEDS=1..4), the mutation tests and the determinism check
	@SEEDS=$(SEEDS) $(PYTEST_ON_ALL_CORES) --timeout 400 tests/scenarios tests/sim

# The time limit of a test with real processes that does not set its own. It includes the start of its cluster.
# These tests mostly wait, so a suite can have more workers than cores. Its conftest.py assigns the tests to the workers.
PYTEST_WITH_PROCESSES = $(PYTEST) --timeout 400 --durations 10

conformance: setup clients installed-wheel ## test real clients against clusters of the built wheel, and compare with etcd (needs etcd-server, etcd-client, prometheus, kcat; go, npm, mvn)
	@CLUSTER_ORRERY="$$PWD/build/installed/bin/orrery" $(PYTEST_WITH_PROCESSES) --numprocesses 3 tests/conformance

installed: setup ## test the packages with the lowest and newest dependencies, and in sample projects (needs git, micromamba, gcc)
	@$(PYTEST) -raP --numprocesses 2 --dist loadfile tests/installed/test_*.py

# The rolling upgrade runs alone, because each of its clusters needs two cores under load.
upgrade: setup ## open the stored data of every release, and upgrade from the previous one under load (needs its commit in the git history)
	@$(PYTEST_WITH_PROCESSES) -raP --numprocesses 2 --dist loadfile tests/upgrade --ignore tests/upgrade/test_rolling.py
	@$(PYTEST_WITH_PROCESSES) -raP tests/upgrade/test_rolling.py

compose-test: image setup ## build the image, start the compose cluster, kill containers, and verify the data
	@ORRERY_IMAGE=$(IMAGE) ORRERY_BASE=$(BASE) $(PYTEST) tests/compose

chaos: setup clients ## kill, pause, partition and restart real processes under load, and check the histories
	@$(PYTEST_WITH_PROCESSES) -raP --numprocesses 3 tests/chaos

# The duration of fault injection, in seconds.
DURATION_S ?= 20

programs: setup clients build/programs/.stamp ## run the examples and third-party frameworks while they and the nodes are killed (DURATION_S=600; needs java, mvn)
	@PROGRAMS_S=$(DURATION_S) $(PYTEST_WITH_PROCESSES) -raP --numprocesses 2 tests/programs

##@ Lists of targets

# Prints the headings and the documented targets of the makefile $1.
print_targets = awk -F ':.*\#\# ' '/^\#\#@ / {printf "\n%s\n", substr($$0, 5)} \
	/$(DOCUMENTED_TARGET)/ {printf "  %-21s %s\n", $$1, $$2}' $1

help: ## list the main targets
	@$(call print_targets,Makefile)

help-suites: ## list the third-party suites and the other suites outside CI
	@$(call print_targets,tools/make/suites.mk)

help-build: ## list the targets for partial installations, generated files and the container image
	@$(call print_targets,tools/make/build.mk)

help-analytics: ## list the targets of examples/analytics
	@$(call print_targets,examples/analytics/analytics.mk)

bench-list: ## list the benchmarks, and the targets that install their peers
	@$(call print_targets,tools/make/benchmarks.mk)

include $(INCLUDED)
