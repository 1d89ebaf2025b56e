# `make up` and `make test` need Python 3.11 or later and make, nothing else.
# Every target is repeatable, and skips work that is already done. This file must work with GNU make 3.81 (macOS).
#
# A target with a `##` comment is phony, and belongs to the preceding heading. `make help` prints the groups with a `##@`
# heading, and `make bench-list` those with a `##+` heading.
# Targets have relative paths, because make splits a name at white space. Recipes use "$$PWD" for an absolute path.

PYTHON ?= "$$(tools/choose-python)"
VENV := .venv
BIN := $(VENV)/bin
STAMPS := $(VENV)/.stamps
PROTOS := $(shell find proto -name '*.proto' 2>/dev/null)
COMMA := ,

# The suites start hundreds of processes: without its cache, Python would compile the sources in each of them.
unexport PYTHONDONTWRITEBYTECODE

DOCUMENTED_TARGET := ^[a-z0-9-]+:.*\#\#
DOCUMENTED_TARGETS := $(shell awk -F : '/$(DOCUMENTED_TARGET)/ {print $$1}' Makefile)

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

setup-runtime: $(call runtime_stamps,$(subst $(COMMA), ,$(SERVICES))) ## install only what `make up` needs, without starting a cluster (SERVICES=search)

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

clients: build/clients/.own ## install third-party clients and orrery-client, for the conformance suites and examples/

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

ci: ## run lint, types, the unit tests and the suites of the next group (FULL=1 adds compose-test and the tests in .ci/omitted.txt)
	@.ci/run

clean: ## remove the virtual environment and everything generated
	rm -rf "$(VENV)" cluster/pb build .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache

# Prints the documented targets under the headings with the marker $1.
print_targets = awk -F ':.*\#\# ' '/^\#\#[@+] / {shown = $$0 ~ /^\#\#[$1]/; if (shown) printf "\n%s\n", substr($$0, 5)} \
	shown && /$(DOCUMENTED_TARGET)/ {printf "  %-21s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

help: ## list the targets
	@$(call print_targets,@)

##@ Suites in CI

# The seeds that `make sim` runs for each scenario.
SEEDS ?= 1..4
# The kv seeds of the determinism check. `make sim` runs the first ten, which inject every kind of fault.
DETERMINISM_SEEDS = 1..50

sim: DETERMINISM_SEEDS = 1..10
sim: setup sim-determinism ## run the simulated clusters, all scenarios (SEEDS=1..4), the mutation tests and the determinism check
	@SEEDS=$(SEEDS) $(PYTEST_ON_ALL_CORES) --timeout 400 tests/scenarios tests/sim

# The time limit of a test with real processes that does not set its own. It includes the start of its cluster.
# These tests mostly wait, so a suite can have more workers than cores. Its conftest.py assigns the tests to the workers.
PYTEST_WITH_PROCESSES = $(PYTEST) --timeout 400 --durations 10

conformance: setup clients ## test real clients against a cluster and compare with etcd (needs etcd-server, etcd-client, prometheus, kcat; go, npm, mvn)
	@$(PYTEST_WITH_PROCESSES) --numprocesses 3 tests/conformance

installed: setup ## test the packages with the lowest and newest dependencies, and in sample projects (needs git, micromamba, gcc)
	@$(PYTEST) -raP --numprocesses 2 --dist loadfile tests/installed/test_*.py

upgrade: setup ## test rolling upgrades from earlier releases under load (FROM=0.3; needs their commits in the git history)
	@UPGRADE_FROM=$(FROM) $(PYTEST) -raP --numprocesses 2 --dist loadfile tests/upgrade

compose-test: image setup ## build the image, start the compose cluster, kill containers, and verify the data
	@ORRERY_IMAGE=$(IMAGE) ORRERY_BASE=$(BASE) $(PYTEST) tests/compose

chaos: setup clients ## kill, pause, partition and restart real processes under load, and check the histories
	@$(PYTEST_WITH_PROCESSES) -raP --numprocesses 3 tests/chaos

# The duration of fault injection, in seconds.
DURATION_S ?= 20

programs: setup clients build/programs/.stamp ## run the examples and third-party frameworks while they and the nodes are killed (DURATION_S=600; needs java, mvn)
	@PROGRAMS_S=$(DURATION_S) $(PYTEST_WITH_PROCESSES) -raP --numprocesses 2 tests/programs

##@ Third-party suites outside CI

s3-tests: setup clients build/s3-suites/.stamp ## run Ceph's, Swift's and minio-go's S3 test suites (S3_TESTS=DIR, a checkout of ceph/s3-tests)
	@$(BIN)/python -m tests.conformance.s3.suites

sqs-tests: setup build/localstack/.stamp ## run LocalStack's SQS test suite (LOCALSTACK=DIR, a checkout of localstack/localstack at 8b9a79f05; needs python3.13)
	@$(BIN)/python -m tests.conformance.localstack.suite sqs "$(LOCALSTACK)"

sns-tests: setup build/localstack/.stamp ## run LocalStack's SNS test suite (LOCALSTACK=DIR, as for sqs-tests)
	@$(BIN)/python -m tests.conformance.localstack.suite sns "$(LOCALSTACK)"

dynamodb-tests: setup ## run the DynamoDB conformance suite (SUITE=DIR, a checkout of nubo-db/dynamodb-conformance at 0ba4393)
	@$(BIN)/python -m tests.conformance.documents.dynamodb_suite "$(SUITE)"

pynamodb-tests: setup build/pynamodb/.stamp ## run PynamoDB's integration tests (PYNAMODB=DIR, a checkout of pynamodb/PynamoDB at 2f8e8bb)
	@$(BIN)/python -m tests.conformance.documents.pynamodb_suite "$(PYNAMODB)"

pydynamodb-tests: setup build/dynamodb-suites/.stamp ## run PyDynamoDB's tests (PYDYNAMODB=DIR, a checkout of passren/PyDynamoDB at fb4baf5)
	@$(BIN)/python -m tests.conformance.documents.pydynamodb_suite "$(PYDYNAMODB)"

alternator-tests: setup build/dynamodb-suites/.stamp ## run ScyllaDB's tests of the DynamoDB API (SCYLLADB=DIR, a checkout of scylladb/scylladb at f4a4091c)
	@$(BIN)/python -m tests.conformance.documents.alternator_suite "$(SCYLLADB)"

dynamodb-java-tests: setup ## test DynamoDB with the Kinesis Client Library and DynamoDBMapper (needs java, mvn)
	@$(PYTEST) --timeout 900 tests/conformance/documents/java_suite.py

kube-prometheus-tests: setup ## load and evaluate kube-prometheus's rules, and compare its alerts' texts with promtool's (KUBE_PROMETHEUS=DIR, a checkout of prometheus-operator/kube-prometheus)
	@KUBE_PROMETHEUS="$(KUBE_PROMETHEUS)" $(PYTEST) -raP tests/conformance/telemetry/kube_prometheus_suite.py

telemetry-java-tests: setup ## export with OpenTelemetry's Java SDK to a secure cluster, over gRPC and HTTP (needs java, mvn)
	@$(PYTEST_WITH_PROCESSES) tests/conformance/telemetry/java_suite.py

search-tests: setup build/search-suites/.stamp $(if $(HAYSTACK),opensearch-peer build/gdal/lib/libgdal.so) ## run search clients' test suites (OPENSEARCH_PY=DIR, MODELSEARCH=DIR, HAYSTACK=DIR: checkouts of opensearch-py, django-modelsearch, django-haystack)
	@$(BIN)/python -m tests.conformance.search.suites "$(OPENSEARCH_PY)" "$(MODELSEARCH)" "$(HAYSTACK)"

search-application-tests: setup opensearch-peer jaeger-peer build/langchain/.stamp ## test search with Jaeger, Spring Data, LangChain, Elasticsearch's clients and six applications' requests (needs micromamba, npm, java, mvn)
	@$(PYTEST) --timeout 900 tests/conformance/search/*_suite.py

iceberg-tests: setup iceberg-peer ## run Iceberg's REST Compatibility Kit against the catalog
	@$(BIN)/python -m tests.conformance.tables.compatibility_kit

##@ Other suites outside CI

# The number of explorations of the shop with its bugs.
RUNS ?= 1

shop-test: setup ## explore examples/shop with its bugs and with their fixes, and replay the findings (RUNS=10)
	@$(MAKE) --no-print-directory --silent NAME=shop build/examples/shop/.stamp
	@SHOP_RUNS=$(RUNS) $(PYTEST) -raP --timeout 900 tests/shop

release-programs: setup clients build/programs/.stamp ## run the examples, documented commands and client tests of 0.4 and 0.5 against this checkout (FROM=0.4; needs the tools of conformance)
	@UPGRADE_FROM=$(FROM) $(PYTEST) tests/upgrade/test_manual.py tests/upgrade/test_settings.py
	@$(BIN)/python -m tests.upgrade.release_programs --from=$(FROM) $(PYTEST_ARGUMENTS)

aws-sdk-tests: setup clients ## test the AWS APIs with the AWS CLI, boto3, the JavaScript and Java SDKs and Spring Cloud AWS (needs npm, java, mvn)
	@$(PYTEST) --timeout 900 tests/conformance/aws_sdks/*_suite.py

search-rest-tests: setup opensearch-peer build/rest-spec/.stamp ## run the document and search tests of Elasticsearch's YAML suite (needs mvn, micromamba)
	@$(BIN)/python -m tests.conformance.search.rest_spec

search-peer: setup ## compare the search engine with OpenSearch on random requests (OPENSEARCH_PEER_URL=URL, a disposable server)
	@$(BIN)/python -m tests.conformance.search.peer

search-ranking: setup opensearch-peer ## compare the first hits of 200 queries with OpenSearch's (SEED=1; needs micromamba, appstream)
	@$(BIN)/python -m tests.conformance.search.ranking $(if $(SEED),--seed $(SEED))

CACHE_PROGRAMS ?= celery,rq,bullmq,sidekiq,django,socketio,locks

cache-programs: setup build/programs/.stamp ## run Redis-based frameworks while cache nodes are killed (DURATION_S=600, CACHE_PROGRAMS=rq,django; needs npm, ruby-sidekiq)
	@CACHE_PROGRAMS=$(CACHE_PROGRAMS) PROGRAMS_S=$(DURATION_S) $(PYTEST) -raP tests/programs/test_cache.py

sqs-celery: setup build/programs/.stamp ## run Celery on SQS while brokers are killed (DURATION_S=600)
	@PROGRAMS_S=$(DURATION_S) $(PYTEST) -s tests/programs/sqs/celery_suite.py

analytics-tests: setup analytics-engines ## run Spark, Flink and Airflow while they and the nodes are killed (needs java, mvn)
	@$(PYTEST) -raP --show-capture=stdout tests/programs/analytics_suite.py

scheduler-operations: ## crash a secure scheduler under load, replace a member, and restore a backup
tables-operations: ## crash a secure catalog under load, replace a member, and restore a backup
postgres-operations: ## back up secure PostgreSQL members during a failover, restore them as three members and as one, and reset three from a template

postgres-operations scheduler-operations tables-operations: %-operations: setup
	@$(PYTEST) tests/chaos/$*_operations_suite.py

postgres-tests: setup ## test three PostgreSQL members through switchovers, lost data and changed settings, with TLS and as other users, and with Debezium (POSTGRES_BIN_DIRS=DIR:DIR adds versions; needs java, mvn)
	@$(PYTEST) -raP tests/chaos/postgres_replication_suite.py tests/chaos/postgres_directories_suite.py tests/chaos/postgres_statements_suite.py tests/conformance/postgres/debezium_suite.py

postgres-chaos: DURATION_S = 600
postgres-chaos: setup ## check PostgreSQL's transactions through failovers and an outage of kv, on a temporary cluster (DURATION_S=600)
	@$(BIN)/orrery chaos postgres --duration $(DURATION_S) --data-dir build/postgres-chaos

tables-debezium: setup ## mirror a PostgreSQL table through Debezium, and compare the typed rows (needs postgresql, java, mvn)
	@$(PYTEST) -raP tests/conformance/tables/debezium_suite.py

tables-java-reader: setup ## read mirrored and compacted tables with Iceberg's Java library (needs java, mvn)
	@$(PYTEST) -raP tests/conformance/tables/java_reader_suite.py

tables-mirror-chaos: setup ## check that mirrors deliver each record once while nodes and workers are killed (ROUNDS=10)
	@$(PYTEST) -raP tests/chaos/tables_mirror_suite.py

disk-space: setup ## measure the disk space that each idle service frees after deletions and expiry
	@$(PYTEST) -s tests/chaos/disk_space_suite.py

gateway-restarts: setup ## restart both gateways and all upstreams under load; no request may fail
	@$(BIN)/python -m bench.gateway_restarts

postgres-compose-test: setup ## test PostgreSQL in compose and in the single container (BASE=... as for `make image WITH=postgres`)
	@$(MAKE) --no-print-directory image WITH=postgres IMAGE=orrery-postgres:local
	@ORRERY_IMAGE=orrery-postgres:local $(PYTEST) tests/compose/postgres_suite.py

deployments-test: setup ## run the containers of compose and Kubernetes with users as local processes (Linux)
	@$(PYTEST) tests/deployments

sim-determinism: setup ## check that 50 kv seeds give equal traces in two processes with different hash seeds
	@$(BIN)/orrery sim determinism --scenario kv --seeds $(DETERMINISM_SEEDS)

sim-safeguards: setup ## disable each safeguard in turn, and search for a seed that fails without it
	@$(BIN)/orrery sim safeguards

soak-storage: setup ## compare the engines with a dict under random operations on a million keys (takes minutes)
	@$(BIN)/python -m bench.soak_storage
	@$(BIN)/python -m bench.storage.soak btree

##@ Generated files

proto: $(STAMPS)/proto ## generate the gRPC stubs in cluster/pb (part of setup)

lock: $(STAMPS)/dependencies ## regenerate the lock files from pyproject.toml (names, versions and hashes only)
	@tools/lock

compose-file: setup ## regenerate docker-compose.yml from the service specs
	@$(BIN)/python tools/compose.py

kubernetes-files: setup ## regenerate deploy/kubernetes from the service specs
	@$(BIN)/python -m tools.kubernetes

dashboards: setup ## regenerate deploy/grafana from the services' panels
	@$(BIN)/python -m tools.dashboards

settings-page: setup ## regenerate docs/settings.md from the services' configuration classes
	@$(BIN)/python tools/settings_page.py

##@ Container image

# The base image. Without an image registry: make base-image wheels image BASE=orrery-base:local
BASE ?= python:3.11-slim
# WITH=postgres builds the images that have PostgreSQL: orrery-postgres:local and orrery-postgres-base:local.
WITH ?=
IMAGE ?= orrery$(WITH:%=-%):local

image: ## build the image (BASE=... names another base image; WITH=postgres adds PostgreSQL)
	@docker build --quiet --build-arg BASE=$(BASE) --build-arg WITH=$(WITH) --file deploy/Dockerfile --tag $(IMAGE) .

base-image: ## build the base image orrery-base:local with debootstrap, without an image registry (needs root)
	@deploy/base-image orrery$(WITH:%=-%)-base:local $(WITH)

wheels: setup ## download the locked packages to build/wheels, for an offline image build
	@deploy/wheels $(BASE)

##@ Benchmarks

bench: bench-peers ## run the benchmarks on an idle machine, in at most 100 minutes, and write docs/figures.md (ONLY=kv)
	@$(BIN)/python -m bench.figures $(ONLY)

bench-smoke: bench-peers ## run every benchmark briefly to check that it works, and record nothing (ONLY=kv)
	@$(BIN)/python -m bench.figures --smoke $(ONLY)

bench-page: setup ## regenerate docs/figures.md and the README's table from bench/figures.json, without measuring
	@$(BIN)/python -m bench.figures --page

# A peer that fails to install does not stop the run: bench.figures skips its benchmark and names the install command.
bench-peers: setup ## install the peers of the benchmarks, except for system packages (ONLY=search)
	-@$(MAKE) --no-print-directory --silent --keep-going setup $$($(BIN)/python -m bench.figures --peer-targets $(ONLY))

bench-list: ## list the individual benchmarks (make bench-NAME), and the targets that install their peers
	@$(call print_targets,+)

##+ Individual benchmarks

bench-broker: clients kafka-peer ## compare three brokers with Apache Kafka
bench-cache: ## compare the cache with redis-server (needs redis-server)
bench-console: ## measure the console's pages with a million keys and records, and 100,000 objects (needs chromium)
bench-documents: $(if $(ITEMS),,dynalite-peer) ## compare the documents service with dynalite, or measure its memory (ITEMS=5000000)
bench-explore: ## measure the overhead of one rerun of orrery explore
bench-fixture: ## measure how long the test fixture takes to start and to reset a cluster
bench-gateway: clients ## compare one gateway process with other proxies (needs wrk, nginx, haproxy, h2load)
bench-gateway-faults: ## plot request outcomes while servers behind the gateway fail; writes to build/
bench-graph: ## measure a two-hop query on property graphs with 20,000 and 200,000 edges
bench-idle: ## measure the start time of a cluster, and its CPU and memory use at rest
bench-kv: ## measure the write throughput of three kv nodes (needs etcd-client, etcd-server)
bench-kv-latency: ## measure single-client write latency (needs etcd-server)
bench-lock: ## measure lock throughput and latency (needs etcd-server)
bench-notifications: moto-peer ## compare the fan-out from SNS to five queues with moto's server, and measure the memory of an idle node
bench-objects: seaweedfs-peer ## compare the object store with SeaweedFS and nginx (needs wrk, nginx)
bench-placement: ## compare the busiest node's data and CPU time on three and six nodes
bench-postgres: ## compare pgbench through the postgres address, through PgBouncer and directly (needs postgresql, pgbouncer)
bench-registry: ## measure the registry with 10,000 instances (needs etcd-server)
bench-registry-dns: ## compare one registry node's DNS throughput with dnsmasq's (needs dnsperf, dnsmasq-base)
bench-release: clients ## compare the speed of eight services with the last release, in alternating turns (FROM=0.4, ONLY=kv; needs wrk, nginx, redis-tools)
bench-replica: ## measure replication throughput by command size, with a no-op state machine
bench-rpc: ## compare the RPC engines; writes a table and a plot to build/bench-rpc (needs h2load)
bench-scheduler: ## measure the throughput, delay and memory of the scheduler with 100,000 schedules
bench-search: opensearch-peer ## compare the search service with OpenSearch (optional: CRANFIELD=DIR, a checkout of oussbenk/cranfield-trec-dataset)
bench-small-objects: ministack-peer ## compare PutObject in the small profile with MiniStack and release 0.4
bench-sqs: elasticmq-peer ## compare the SQS API of three brokers with ElasticMQ
bench-storage: peers ## compare the storage engines with RocksDB and LMDB; writes to build/bench-storage (KEYS=1000000)
bench-suites: suite-sources dynalite-peer ## time three projects' test suites on Orrery and on their usual servers (needs redis-server, etcd-server, etcd-client, nodejs, iproute2)
bench-tables: iceberg-peer ## compare the catalog with Iceberg's reference REST servlet
bench-tables-mirror: ## measure the CPU time and memory with which a mirror copies a million records
bench-telemetry: jaeger-peer ## compare the telemetry service with Prometheus and Jaeger, and measure tracing overhead (needs prometheus)
bench-users: ## compare the CPU time per request with and without users

# `make bench-a-b` runs the module bench.a_b, unless the target sets other modules.
BENCH_MODULES = $(subst -,_,$*)
bench-gateway: BENCH_MODULES = gateway json_api gateway_http2
bench-kv-latency: BENCH_MODULES = kv.latency
bench-telemetry: BENCH_MODULES = telemetry tracing
bench-documents: BENCH_OPTIONS = $(if $(ITEMS),--items $(ITEMS))
bench-release: BENCH_OPTIONS = $(if $(FROM),--from $(FROM)) $(ONLY)
bench-storage: BENCH_OPTIONS = $(if $(KEYS),--keys $(KEYS))

BENCHMARKS := $(filter-out bench-list bench-page bench-peers bench-smoke,$(filter bench-%,$(DOCUMENTED_TARGETS)))

$(BENCHMARKS): bench-%: setup
	@$(foreach module,$(BENCH_MODULES),$(BIN)/python -m bench.$(module) $(BENCH_OPTIONS) &&) true

bench-%:
	$(error unknown benchmark "$*"; `make bench-list` lists the benchmarks)

##+ Peers

dynalite-peer: build/dynalite/.stamp ## install dynalite, for bench-documents (needs npm)
elasticmq-peer: build/elasticmq/.stamp ## fetch ElasticMQ, for bench-sqs (needs Maven and Java)
iceberg-peer: build/iceberg/.stamp ## fetch Iceberg's compatibility kit and reference REST servlet (needs Maven and Java)
jaeger-peer: build/jaeger/bin/jaeger-all-in-one ## install Jaeger from conda-forge, for bench-telemetry (needs micromamba)
kafka-peer: build/kafka/.stamp ## fetch Apache Kafka, for bench-broker (needs Maven and Java)
ministack-peer: build/ministack/.stamp ## install MiniStack, for bench-small-objects
moto-peer: build/moto/.stamp ## install moto's server, for bench-notifications
opensearch-peer: build/opensearch/libexec/opensearch/bin/opensearch ## install OpenSearch from conda-forge, for bench-search (needs micromamba)
peers: build/peers/.stamp ## install RocksDB and LMDB, for bench-storage
seaweedfs-peer: build/seaweedfs/bin/weed ## install SeaweedFS from conda-forge, for bench-objects (needs micromamba)
suite-sources: build/bench-suites/.stamp ## fetch the tests of aetcd, aiodynamo and django-redis, for bench-suites

# The project's environment. It grows in stages: the default services, the extras, and the development dependencies.

$(BIN)/python:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
	  || { echo "make: Python 3.11 or later is needed; $(PYTHON) is $$($(PYTHON) --version). Set PYTHON=..." >&2; exit 1; }
	@echo "setup: creating $(VENV)"
	@$(PYTHON) -m venv $(VENV) \
	  || { echo "make: python's venv module is missing; on Debian: apt-get install python3-venv" >&2; rm -rf "$(VENV)"; exit 1; }

# Large directories of the dependencies that Orrery does not import. Compiling them would double the time of the setup.
NOT_COMPILED := /(hive_metastore|mypyc?|narwhals|plotly|setuptools|tests|virtualenv)/
COMPILE_PACKAGES = $(BIN)/python -m compileall -qq -j 0 -x '$(NOT_COMPILED)' $(VENV)/lib || true
# Otherwise each process of the first cluster compiles its modules, and keeps some of the compiler's memory.
COMPILE_SOURCE = $(BIN)/python -m compileall -qq -j 0 cluster net orrery plugin runtime services storage structures || true

$(STAMPS)/base: requirements/base.lock pyproject.toml | $(BIN)/python
	@echo "setup: installing the dependencies of the default services"
	@tools/install $(VENV) $<
	@$(COMPILE_PACKAGES)
	@$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-deps --no-build-isolation --editable .
	@mkdir -p $(STAMPS) && touch $@

$(call extra_stamps,$(EXTRAS)): $(STAMPS)/extra-%: requirements/extras/%.lock $(STAMPS)/base
	@echo "setup: installing the dependencies of $*"
	@tools/install $(VENV) $< --no-deps
	@$(COMPILE_PACKAGES)
	@touch $@

$(STAMPS)/dependencies: requirements/dev.lock $(STAMPS)/base
	@echo "setup: installing the extras and the development tools"
	@tools/install $(VENV) $<
	@$(COMPILE_PACKAGES)
	@touch $@

$(STAMPS)/proto: $(STAMPS)/base $(PROTOS) tools/proto.py
	@echo "setup: generating gRPC stubs"
	@$(BIN)/python tools/proto.py
	@$(COMPILE_SOURCE)
	@touch $@

# Other Python environments. INSTALL_LOCKED creates one in the target's directory from the first prerequisite.

CREATE_ENVIRONMENT = $(BIN)/python -m venv --without-pip
INSTALL_LOCKED = rm -rf $(@D) && $(CREATE_ENVIRONMENT) $(@D) && tools/install $(@D) $(firstword $^)

build/clients/.stamp: requirements/clients.lock
build/dynamodb-suites/.stamp: tests/conformance/documents/suite_requirements.txt
build/langchain/.stamp: tests/conformance/search/langchain/requirements.txt
build/localstack/.stamp: tests/conformance/localstack/requirements.txt
build/localstack/.stamp: CREATE_ENVIRONMENT = python3.13 -m venv
build/ministack/.stamp: requirements/ministack.lock
build/moto/.stamp: requirements/moto.lock
build/peers/.stamp: requirements/peers.lock
build/programs/.stamp: requirements/programs.lock
build/pynamodb/.stamp: tests/conformance/documents/pynamodb_requirements.txt
build/search-suites/.stamp: tests/conformance/search/suite_requirements.txt

$(patsubst %,build/%/.stamp,clients dynamodb-suites langchain localstack ministack moto peers programs pynamodb search-suites): build/%/.stamp: | $(STAMPS)/base
	@echo "$*: installing $(firstword $^)"
	@$(INSTALL_LOCKED)
	@touch $@

# The tests of these projects are only in their source distributions.
build/bench-suites/.stamp: SOURCES = aetcd aiodynamo django-redis
build/s3-suites/.stamp: SOURCES = swift
build/bench-suites/.stamp build/s3-suites/.stamp: CREATE_ENVIRONMENT = $(BIN)/python -m venv
build/bench-suites/.stamp build/s3-suites/.stamp: build/%/.stamp: requirements/%.lock | $(STAMPS)/base
	@echo "$*: installing $<"
	@$(INSTALL_LOCKED)
	@$(foreach name,$(SOURCES),$(@D)/bin/python -m pip download --quiet --disable-pip-version-check --no-deps \
		--no-binary $(name) --dest $(@D)/sources $$(sed -n 's/^\($(name)==[^ ]*\) .*/\1/p' $<) \
		&& tar -C $(@D)/sources -xzf $(@D)/sources/$(subst -,_,$(name))-*.tar.gz &&) touch $@

build/client/.stamp: $(STAMPS)/proto $(shell find clients cluster net runtime structures proto -name '*.py' -o -name '*.proto' -o -name '*.toml' 2>/dev/null | grep -v '^cluster/pb/')
	@echo "clients: building the client package"
	@rm -rf build/client && $(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation \
		--wheel-dir build/client ./clients/python
	@touch $@

build/clients/.own: build/clients/.stamp build/client/.stamp
	@$(BIN)/uv pip install --quiet --python build/clients/bin/python --no-deps --no-index --no-cache --reinstall build/client/*.whl
	@touch $@

# An example's environment has the client package and that example's requirements, in the versions of clients.lock.
EXAMPLE_REQUIREMENTS = $(wildcard $(PROGRAMS:%=examples/%/requirements.txt))
$(EXAMPLE)/.stamp: build/client/.stamp requirements/clients.lock $(EXAMPLE_REQUIREMENTS)
	@echo "example: installing the packages of $(NAME)"
	@rm -rf "$(EXAMPLE)" && $(PYTHON) -m venv --without-pip $(EXAMPLE)
	@sed -n 's/^\([a-z].*\) \\$$/\1/p' requirements/clients.lock >$(EXAMPLE)/constraints.txt
	@$(BIN)/python -m pip --python $(EXAMPLE)/bin/python install --quiet --disable-pip-version-check \
		--constraint $(EXAMPLE)/constraints.txt build/client/*.whl $(EXAMPLE_REQUIREMENTS:%=--requirement %)
	@touch $@

# Peers from Maven Central, conda-forge and npm. Each is installed in build/NAME.

PEER = $(word 2,$(subst /, ,$@))
require_program = command -v $1 >/dev/null || { echo "$(PEER)-peer: $1 not found: $2" >&2; exit 1; }

build/elasticmq/.stamp: bench/sqs/pom.xml
build/iceberg/.stamp: tests/conformance/tables/pom.xml
build/kafka/.stamp: bench/broker/pom.xml
build/rest-spec/.stamp: tests/conformance/search/rest_spec/pom.xml

build/elasticmq/.stamp build/iceberg/.stamp build/kafka/.stamp build/rest-spec/.stamp:
	@$(call require_program,mvn,apt-get install maven)
	@mvn --quiet --batch-mode --file $^ dependency:copy-dependencies -DoutputDirectory="$$PWD/build/$(PEER)/lib"
	@touch $@

build/gdal/%: CONDA_PACKAGE = libgdal-core geos
build/jaeger/%: CONDA_PACKAGE = jaeger-all-in-one=1.31
build/opensearch/%: CONDA_PACKAGE = opensearch=3.5.0
build/seaweedfs/%: CONDA_PACKAGE = seaweedfs=4.18

build/gdal/lib/libgdal.so build/jaeger/bin/jaeger-all-in-one build/opensearch/libexec/opensearch/bin/opensearch build/seaweedfs/bin/weed:
	@$(call require_program,micromamba,install it first)
	@micromamba create --yes --quiet --prefix "$$PWD/build/$(PEER)" --channel conda-forge $(CONDA_PACKAGE)

build/dynalite/.stamp: bench/documents/package.json bench/documents/package-lock.json
	@$(call require_program,npm,apt-get install npm)
	@mkdir -p build/dynalite && cp $^ build/dynalite
	@cd build/dynalite && npm ci --silent --no-audit --no-fund --ignore-scripts
	@touch $@

include examples/analytics/analytics.mk
