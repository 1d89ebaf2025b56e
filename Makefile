# `make up` and `make test` need Python 3.11 or later and make, nothing else.
# Every target is repeatable, and skips work that is already done.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
STAMPS := $(VENV)/.stamps
PROTOS := $(shell find proto -name '*.proto' 2>/dev/null)

# The suites start hundreds of processes: without its cache, Python would compile the sources in each of them.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help setup up down test example sim sim-determinism lint types format proto lock clients programs cache-programs conformance chaos upgrade installed bench bench-peers bench-page bench-smoke bench-kv bench-kv-latency bench-replica bench-rpc bench-lock bench-registry bench-registry-dns bench-storage bench-broker bench-objects bench-telemetry bench-scheduler bench-cache bench-fixture bench-idle bench-gateway bench-gateway-faults gateway-restarts s3-tests dynamodb-tests sqs-tests sqs-celery scheduler-operations iceberg-peer iceberg-tests analytics-tests tables-operations tables-mirror-chaos bench-tables-mirror bench-tables aws-sdk-tests pynamodb-tests bench-documents dynalite-peer bench-sqs bench-search opensearch-peer elasticmq-peer search-peer search-tests kafka-peer seaweedfs-peer jaeger-peer peers soak-storage base-image wheels compose-file kubernetes-files dashboards settings-page image compose-test deployments-test ci clean

# The base image. Without an image registry: make base-image wheels image BASE=orrery-base:local
BASE ?= python:3.11-slim
IMAGE ?= orrery:local

help: ## show what each target does
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / {printf "  %-20s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

setup: $(STAMPS)/proto ## create the virtual environment, install the locked dependencies and generate the stubs

$(BIN)/python:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
	  || { echo "make: Python 3.11 or later is needed; $(PYTHON) is $$($(PYTHON) --version). Set PYTHON=..." >&2; exit 1; }
	@echo "setup: creating $(VENV)"
	@$(PYTHON) -m venv $(VENV) \
	  || { echo "make: python's venv module is missing; on Debian: apt-get install python3-venv" >&2; rm -rf "$(VENV)"; exit 1; }

# Large directories of the dependencies that Orrery does not import. Compiling them would double the time of the setup.
NOT_COMPILED := /(hive_metastore|mypyc?|narwhals|plotly|setuptools|tests|virtualenv)/

$(STAMPS)/dependencies: requirements/dev.lock pyproject.toml | $(BIN)/python
	@echo "setup: installing the locked dependencies"
	@tools/install $(VENV) requirements/dev.lock
	@$(BIN)/python -m compileall -qq -j 0 -x '$(NOT_COMPILED)' $(VENV)/lib || true
	@$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-deps --no-build-isolation --editable .
	@mkdir -p $(STAMPS) && touch $@

$(STAMPS)/proto: $(STAMPS)/dependencies $(PROTOS) tools/proto.py
	@echo "setup: generating gRPC stubs"
	@$(BIN)/python tools/proto.py
	@touch $@

proto: $(STAMPS)/proto ## generate the gRPC stubs in cluster/pb (part of setup)

up: setup ## start a local cluster and print its addresses (SERVICES=all adds the optional services)
	@$(BIN)/orrery up --detach $(if $(SERVICES),--services $(SERVICES))

down: setup ## stop the local cluster
	@$(BIN)/orrery down

# The number of test processes. The default is the number of cores plus one, because some tests wait for subprocesses.
# WORKERS=1 runs the tests sequentially in one process.
WORKERS ?= $(shell expr $$(getconf _NPROCESSORS_ONLN) + 1)
PYTEST_ON_ALL_CORES = $(BIN)/python -m pytest -q --numprocesses $(if $(filter 1,$(WORKERS)),0,$(WORKERS)) --maxprocesses 8 --dist worksteal

test: setup ## run the unit and property tests on all cores (WORKERS=2)
	@$(BIN)/python -m tests.unit.warm_caches
	@$(PYTEST_ON_ALL_CORES)

# Options for the cluster that `make example` starts, such as UP="--port-base 30000". $ORRERY_DATA_DIR sets its directory.
UP ?=

# `orrery up` rejects a gateway setting if --services leaves out the gateway.
COMMA := ,
UP_WORDS = $(subst =, ,$(subst $(COMMA), ,$(UP)))
UP_HAS_GATEWAY = $(if $(filter --services,$(UP_WORDS)),$(filter gateway all,$(UP_WORDS)),yes)
EXAMPLE_ROUTES = $(if $(UP_HAS_GATEWAY),--set gateway.routes_file="$$PWD/examples/routes.toml")

# The programs that `make example` runs: the orders example calls three others.
PROGRAMS = $(NAME) $(if $(filter orders,$(NAME)),events rides notify)
EXAMPLE = build/examples/$(NAME)

example: setup build/client/.stamp ## run an application from examples/ with its workers, starting a cluster if needed (NAME=events)
	@test -f "examples/$(NAME)/__main__.py" || { echo "NAME is one of:$(patsubst examples/%/__main__.py, %,$(wildcard examples/*/__main__.py))"; exit 1; }
	@$(MAKE) --no-print-directory --silent $(EXAMPLE)/.stamp
	@$(BIN)/orrery status >/dev/null 2>&1 || \
		$(BIN)/orrery up --detach $(UP) $(if $(wildcard $(or $(ORRERY_DATA_DIR),.orrery)/state.json),,$(EXAMPLE_ROUTES)) >/dev/null
	@eval "$$($(BIN)/orrery env)"; workers=; \
		for program in $(PROGRAMS) $(PROGRAMS) $(filter cart,$(NAME)); do $(EXAMPLE)/bin/python -m examples.$$program & workers="$$workers $$!"; done; \
		trap "kill $$workers 2>/dev/null" INT TERM; wait; wait

# An example's environment has the client package and that example's requirements, in the versions of clients.lock.
EXAMPLE_REQUIREMENTS = $(wildcard $(PROGRAMS:%=examples/%/requirements.txt))
$(EXAMPLE)/.stamp: build/client/.stamp requirements/clients.lock $(EXAMPLE_REQUIREMENTS)
	@echo "example: installing the packages of $(NAME)"
	@rm -rf "$(EXAMPLE)" && $(PYTHON) -m venv --without-pip $(EXAMPLE)
	@sed -n 's/^\([a-z].*\) \\$$/\1/p' requirements/clients.lock >$(EXAMPLE)/constraints.txt
	@$(BIN)/python -m pip --python $(EXAMPLE)/bin/python install --quiet --disable-pip-version-check \
		--constraint $(EXAMPLE)/constraints.txt build/client/*.whl $(EXAMPLE_REQUIREMENTS:%=--requirement %)
	@touch $@

# The seeds that `make sim` runs for each scenario.
SEEDS ?= 1..4
# The kv seeds of the determinism check. `make sim` runs the first ten, which inject every kind of fault.
DETERMINISM_SEEDS = 1..50

sim: DETERMINISM_SEEDS = 1..10
sim: setup sim-determinism ## run the simulated clusters, all scenarios (SEEDS=1..4), the mutation tests and the determinism check
	@SEEDS=$(SEEDS) $(PYTEST_ON_ALL_CORES) --timeout 400 tests/scenarios tests/sim

sim-determinism: setup ## check that 50 kv seeds give equal traces in two processes with different hash seeds
	@$(BIN)/orrery sim determinism --scenario kv --seeds $(DETERMINISM_SEEDS)

lint: setup ## run ruff and import-linter, and check regular expressions and docstrings
	@$(BIN)/ruff check --quiet .
	@$(BIN)/ruff format --check --quiet .
	@$(BIN)/lint-imports
	@$(BIN)/python -m tools.regexes
	@$(BIN)/python -m tools.docstrings

types: setup ## run mypy --strict
	@$(BIN)/mypy

format: setup ## format the sources
	@$(BIN)/ruff check --quiet --fix . ; $(BIN)/ruff format --quiet .

lock: $(STAMPS)/dependencies ## regenerate the lock files from pyproject.toml (names, versions and hashes only)
	@tools/lock

clients: build/clients/.own ## install third-party clients and orrery-client, for the conformance suites and examples/

build/clients/.stamp: requirements/clients.lock | $(STAMPS)/dependencies
	@echo "clients: installing third-party clients"
	@rm -rf build/clients && mkdir -p build
	@$(BIN)/python -m venv --without-pip build/clients
	@tools/install build/clients $<
	@touch $@

build/client/.stamp: $(STAMPS)/proto $(shell find clients cluster net runtime structures proto -name '*.py' -o -name '*.proto' -o -name '*.toml' 2>/dev/null | grep -v '^cluster/pb/')
	@echo "clients: building the client package"
	@rm -rf build/client && $(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation \
		--wheel-dir build/client ./clients/python
	@touch $@

build/clients/.own: build/clients/.stamp build/client/.stamp
	@$(BIN)/uv pip install --quiet --python build/clients/bin/python --no-deps --no-index --no-cache --reinstall build/client/*.whl
	@touch $@

build/programs/.stamp: requirements/programs.lock | $(STAMPS)/dependencies
	@echo "programs: installing third-party frameworks"
	@rm -rf build/programs && mkdir -p build
	@$(BIN)/python -m venv --without-pip build/programs
	@tools/install build/programs $<
	@touch $@

# The duration of fault injection, in seconds.
DURATION_S ?= 20

# The time limit of a test with real processes that does not set its own. It includes the start of its cluster.
# These tests mostly wait, so a suite can have more workers than cores. Its conftest.py assigns the tests to the workers.
PYTEST_WITH_PROCESSES = $(BIN)/python -m pytest -q --timeout 400 --durations 10

programs: setup clients build/programs/.stamp ## run the examples and third-party frameworks while they and the nodes are killed (DURATION_S=600; needs java, mvn)
	@PROGRAMS_S=$(DURATION_S) $(PYTEST_WITH_PROCESSES) -raP --numprocesses 2 tests/programs

CACHE_PROGRAMS ?= celery,rq,bullmq,sidekiq,django,socketio,locks

cache-programs: setup build/programs/.stamp ## run Redis-based frameworks while cache nodes are killed (DURATION_S=600, CACHE_PROGRAMS=rq,django; needs npm, ruby-sidekiq)
	@CACHE_PROGRAMS=$(CACHE_PROGRAMS) PROGRAMS_S=$(DURATION_S) $(BIN)/python -m pytest -q -raP tests/programs/test_cache.py

conformance: setup clients ## test real clients against a cluster and compare with etcd (needs etcd-server, etcd-client, prometheus, kcat; go, npm, mvn)
	@$(PYTEST_WITH_PROCESSES) --numprocesses 3 tests/conformance

build/s3-suites/.stamp: requirements/s3-suites.lock
	@echo "s3-suites: installing the dependencies of the third-party S3 test suites"
	@rm -rf build/s3-suites && mkdir -p build
	@$(PYTHON) -m venv build/s3-suites
	@build/s3-suites/bin/python -m pip install --quiet --disable-pip-version-check --require-hashes -r $<
	@build/s3-suites/bin/python -m pip download --quiet --disable-pip-version-check --no-deps --no-binary swift \
		--dest build/s3-suites/sources $$(sed -n 's/^\(swift==[^ ]*\) .*/\1/p' $<)
	@cd build/s3-suites/sources && tar -xzf swift-*.tar.gz
	@touch $@

s3-tests: setup clients build/s3-suites/.stamp ## run Ceph's, Swift's and minio-go's S3 test suites (S3_TESTS=DIR, a checkout of ceph/s3-tests)
	@$(BIN)/python -m tests.conformance.s3.suites

build/search-suites/.stamp: tests/conformance/search/suite_requirements.txt
	@$(PYTHON) -m venv build/search-suites
	@build/search-suites/bin/python -m pip install --quiet --disable-pip-version-check -r $<
	@touch $@

search-tests: setup build/search-suites/.stamp ## run OpenSearch clients' test suites (OPENSEARCH_PY=DIR, MODELSEARCH=DIR: checkouts of opensearch-py, django-modelsearch)
	@$(BIN)/python -m tests.conformance.search.suites "$(OPENSEARCH_PY)" "$(MODELSEARCH)"

search-peer: setup ## compare the search engine with OpenSearch on random requests (OPENSEARCH_PEER_URL=URL, a disposable server)
	@$(BIN)/python -m tests.conformance.search.peer

build/localstack/.stamp: tests/conformance/sqs/localstack_requirements.txt
	@echo "localstack: installing the dependencies of LocalStack's test suite (needs Python 3.13)"
	@python3.13 -m venv build/localstack
	@build/localstack/bin/python -m pip install --quiet --disable-pip-version-check -r $<
	@touch $@

dynamodb-tests: setup ## run the DynamoDB conformance suite (SUITE=DIR, a checkout of nubo-db/dynamodb-conformance at 0ba4393)
	@$(BIN)/python -m tests.conformance.documents.dynamodb_suite "$(SUITE)"

build/pynamodb/.stamp: tests/conformance/documents/pynamodb_requirements.txt
	@$(PYTHON) -m venv build/pynamodb
	@build/pynamodb/bin/python -m pip install --quiet --disable-pip-version-check -r $<
	@touch $@

pynamodb-tests: setup build/pynamodb/.stamp ## run PynamoDB's integration tests (PYNAMODB=DIR, a checkout of pynamodb/PynamoDB at 2f8e8bb)
	@$(BIN)/python -m tests.conformance.documents.pynamodb_suite "$(PYNAMODB)"

sqs-tests: setup build/localstack/.stamp ## run LocalStack's SQS test suite (LOCALSTACK=DIR, a checkout of localstack/localstack at 8b9a79f05)
	@$(BIN)/python -m tests.conformance.sqs.localstack_suite "$(LOCALSTACK)"

sqs-celery: setup build/programs/.stamp ## run Celery on SQS while brokers are killed (DURATION_S=600)
	@PROGRAMS_S=$(DURATION_S) $(BIN)/python -m pytest -q -s tests/programs/sqs/celery_suite.py

aws-sdk-tests: setup clients ## test the AWS APIs with the AWS CLI, boto3 and the JavaScript and Java SDKs (needs npm, java, mvn)
	@$(BIN)/python -m pytest -q --timeout 900 tests/conformance/aws_sdks/*_suite.py

build/iceberg/.stamp: tests/conformance/tables/pom.xml
	@command -v mvn >/dev/null || { echo "iceberg-peer: mvn not found: apt-get install maven" >&2; exit 1; }
	@mvn --quiet --batch-mode --file $< dependency:copy-dependencies -DoutputDirectory="$$PWD/build/iceberg/lib"
	@touch $@

iceberg-peer: build/iceberg/.stamp ## fetch Iceberg's compatibility kit and reference REST servlet (needs Maven and Java)

iceberg-tests: setup iceberg-peer ## run Iceberg's REST Compatibility Kit against the catalog
	@$(BIN)/python -m tests.conformance.tables.compatibility_kit

include examples/analytics/analytics.mk

analytics-tests: setup analytics-engines ## run Spark, Flink and Airflow while they and the nodes are killed (needs java, mvn)
	@$(BIN)/python -m pytest -q -raP --show-capture=stdout tests/programs/analytics_suite.py

tables-operations: setup ## crash a secure catalog under load, replace a member, and restore a backup
	@$(BIN)/python -m pytest -q tests/chaos/tables_operations_suite.py

tables-mirror-chaos: setup ## check that mirrors deliver each record once while nodes and workers are killed (ROUNDS=10)
	@$(BIN)/python -m pytest -q -raP tests/chaos/tables_mirror_suite.py

scheduler-operations: setup ## crash a secure scheduler under load, replace a member, and restore a backup
	@$(BIN)/python -m pytest -q tests/chaos/scheduler_operations_suite.py

chaos: setup clients ## kill, pause, partition and restart real processes under load, and check the histories
	@$(PYTEST_WITH_PROCESSES) -raP --numprocesses 3 tests/chaos

upgrade: setup ## test rolling upgrades from earlier releases under load (FROM=22bb1ed0; needs their commits in the git history)
	@UPGRADE_FROM=$(FROM) $(BIN)/python -m pytest -q -raP --numprocesses 2 --dist loadfile tests/upgrade

installed: setup ## install the wheel on conda-forge's newest Python and run a sample project's tests (needs micromamba, gcc)
	@$(BIN)/python -m pytest -q -raP --numprocesses 2 --dist loadfile tests/installed/test_installed.py tests/installed/test_dependencies.py

base-image: ## build the base image orrery-base:local with debootstrap, without an image registry (needs root)
	@deploy/base-image orrery-base:local

wheels: setup ## download the locked packages to build/wheels, for an offline image build
	@deploy/wheels $(BASE)

compose-file: setup ## regenerate docker-compose.yml from the service specs
	@$(BIN)/python tools/compose.py

kubernetes-files: setup ## regenerate deploy/kubernetes from the service specs
	@$(BIN)/python -m tools.kubernetes

dashboards: setup ## regenerate deploy/grafana from the services' panels
	@$(BIN)/python -m tools.dashboards

settings-page: setup ## regenerate docs/settings.md from the services' configuration classes
	@$(BIN)/python tools/settings_page.py

image: ## build the image (BASE=... names another base image)
	@docker build --quiet --build-arg BASE=$(BASE) --file deploy/Dockerfile --tag $(IMAGE) .

compose-test: image setup ## build the image, start the compose cluster, kill containers, and verify the data
	@ORRERY_IMAGE=$(IMAGE) ORRERY_BASE=$(BASE) $(BIN)/python -m pytest -q tests/compose

deployments-test: setup ## run the containers of compose and Kubernetes with users as local processes (Linux)
	@$(BIN)/python -m pytest -q tests/deployments

# A peer that fails to install does not stop the run: bench.figures skips its benchmark and names the install command.
bench-peers: setup ## install the peers of the benchmarks, except for system packages (ONLY=search)
	-@$(MAKE) --no-print-directory --silent --keep-going setup $$($(BIN)/python -m bench.figures --peer-targets $(ONLY))

bench: bench-peers ## run the benchmarks on an idle machine, in at most 40 minutes, and write docs/figures.md (ONLY=kv)
	@$(BIN)/python -m bench.figures $(ONLY)

bench-page: setup ## regenerate docs/figures.md and the README's table from bench/figures.json, without measuring
	@$(BIN)/python -m bench.figures --page

bench-smoke: bench-peers ## run every benchmark briefly to check that it works, and record nothing (ONLY=kv)
	@$(BIN)/python -m bench.figures --smoke $(ONLY)

bench-kv: setup ## measure the write throughput of three kv nodes (needs etcd-client, etcd-server)
	@$(BIN)/python -m bench.kv

bench-kv-latency: setup ## measure single-client write latency (needs etcd-server)
	@$(BIN)/python -m bench.kv.latency

bench-replica: setup ## measure replication throughput by command size, with a no-op state machine
	@$(BIN)/python -m bench.replica

bench-rpc: setup ## compare the RPC engines; writes a table and a plot to build/bench-rpc (needs h2load)
	@$(BIN)/python -m bench.rpc

peers: build/peers/.stamp ## install the third-party storage engines for bench-storage

build/peers/.stamp: requirements/peers.lock
	@echo "peers: installing RocksDB and LMDB"
	@rm -rf build/peers && mkdir -p build
	@$(PYTHON) -m venv build/peers
	@build/peers/bin/python -m pip install --quiet --disable-pip-version-check --require-hashes -r $<
	@touch $@

bench-storage: setup peers ## compare the storage engines with RocksDB and LMDB; writes to build/bench-storage (KEYS=1000000)
	@$(BIN)/python -m bench.storage $(if $(KEYS),--keys $(KEYS))

soak-storage: setup ## compare the engines with a dict under random operations on a million keys (takes minutes)
	@$(BIN)/python -m bench.soak_storage
	@$(BIN)/python -m bench.storage.soak btree

bench-lock: setup ## measure lock throughput and latency (needs etcd-server)
	@$(BIN)/python -m bench.lock

bench-registry: setup ## measure the registry with 10,000 instances (needs etcd-server)
	@$(BIN)/python -m bench.registry

bench-registry-dns: setup ## compare one registry node's DNS throughput with dnsmasq's (needs dnsperf, dnsmasq-base)
	@$(BIN)/python -m bench.registry_dns

build/kafka/.stamp: bench/broker/pom.xml
	@command -v mvn >/dev/null || { echo "kafka-peer: mvn not found: apt-get install maven" >&2; exit 1; }
	@mvn --quiet --batch-mode --file $< dependency:copy-dependencies -DoutputDirectory="$$PWD/build/kafka/lib"
	@touch $@

kafka-peer: build/kafka/.stamp ## fetch Apache Kafka, for bench-broker (needs Maven and Java)

bench-broker: setup clients kafka-peer ## compare three brokers with Apache Kafka
	@$(BIN)/python -m bench.broker

build/seaweedfs/bin/weed:
	@command -v micromamba >/dev/null || { echo "seaweedfs-peer: micromamba not found; install it first" >&2; exit 1; }
	@micromamba create --yes --quiet --prefix "$$PWD/build/seaweedfs" --channel conda-forge seaweedfs=4.18

seaweedfs-peer: build/seaweedfs/bin/weed ## install SeaweedFS from conda-forge, for bench-objects (needs micromamba)

bench-objects: setup seaweedfs-peer ## compare the object store with SeaweedFS and nginx (needs wrk, nginx)
	@$(BIN)/python -m bench.objects

build/jaeger/bin/jaeger-all-in-one:
	@command -v micromamba >/dev/null || { echo "jaeger-peer: micromamba not found; install it first" >&2; exit 1; }
	@micromamba create --yes --quiet --prefix "$$PWD/build/jaeger" --channel conda-forge jaeger-all-in-one=1.31

jaeger-peer: build/jaeger/bin/jaeger-all-in-one ## install Jaeger from conda-forge, for bench-telemetry (needs micromamba)

bench-telemetry: setup jaeger-peer ## compare the telemetry service with Prometheus and Jaeger, and measure tracing overhead (needs prometheus)
	@$(BIN)/python -m bench.telemetry
	@$(BIN)/python -m bench.tracing

bench-users: setup ## compare the CPU time per request with and without users
	@$(BIN)/python -m bench.users

bench-scheduler: setup ## measure the throughput, delay and memory of the scheduler with 100,000 schedules
	@$(BIN)/python -m bench.scheduler

build/elasticmq/.stamp: bench/sqs/pom.xml
	@command -v mvn >/dev/null || { echo "elasticmq-peer: mvn not found: apt-get install maven" >&2; exit 1; }
	@mvn --quiet --batch-mode --file $< dependency:copy-dependencies -DoutputDirectory="$$PWD/build/elasticmq/lib"
	@touch $@

elasticmq-peer: build/elasticmq/.stamp ## fetch ElasticMQ, for bench-sqs (needs Maven and Java)

bench-sqs: setup elasticmq-peer ## compare the SQS API of three brokers with ElasticMQ
	@$(BIN)/python -m bench.sqs

build/dynalite/.stamp: bench/documents/package.json bench/documents/package-lock.json
	@command -v npm >/dev/null || { echo "dynalite-peer: npm not found: apt-get install npm" >&2; exit 1; }
	@mkdir -p build/dynalite && cp $^ build/dynalite
	@cd build/dynalite && npm ci --silent --no-audit --no-fund --ignore-scripts
	@touch $@

dynalite-peer: build/dynalite/.stamp ## install dynalite, for bench-documents (needs npm)

bench-documents: setup $(if $(ITEMS),,dynalite-peer) ## compare the documents service with dynalite, or measure its memory (ITEMS=5000000)
	@$(BIN)/python -m bench.documents $(if $(ITEMS),--items $(ITEMS))

build/opensearch/libexec/opensearch/bin/opensearch:
	@command -v micromamba >/dev/null || { echo "opensearch-peer: micromamba not found; install it first" >&2; exit 1; }
	@micromamba create --yes --quiet --prefix "$$PWD/build/opensearch" --channel conda-forge opensearch=3.5.0

opensearch-peer: build/opensearch/libexec/opensearch/bin/opensearch ## install OpenSearch from conda-forge, for bench-search (needs micromamba)

bench-search: setup opensearch-peer ## compare the search service with OpenSearch (optional: CRANFIELD=DIR, a checkout of oussbenk/cranfield-trec-dataset)
	@$(BIN)/python -m bench.search

bench-tables: setup iceberg-peer ## compare the catalog with Iceberg's reference REST servlet
	@$(BIN)/python -m bench.tables

bench-tables-mirror: setup ## measure the CPU time and memory with which a mirror copies a million records
	@$(BIN)/python -m bench.tables_mirror

bench-cache: setup ## compare the cache with redis-server (needs redis-server)
	@$(BIN)/python -m bench.cache

bench-gateway: setup clients ## compare one gateway process with other proxies (needs wrk, nginx, haproxy, h2load)
	@$(BIN)/python -m bench.gateway
	@$(BIN)/python -m bench.json_api
	@$(BIN)/python -m bench.gateway_http2

bench-idle: setup ## measure the start time of a cluster, and its CPU and memory use at rest
	@$(BIN)/python -m bench.idle

bench-fixture: setup ## measure how long the test fixture takes to start and to reset a cluster
	@$(BIN)/python -m bench.fixture

bench-gateway-faults: setup ## plot request outcomes while servers behind the gateway fail; writes to build/
	@$(BIN)/python -m bench.gateway_faults

gateway-restarts: setup ## restart both gateways and all upstreams under load; no request may fail
	@$(BIN)/python -m bench.gateway_restarts

ci: ## run all checks and test suites
	@.ci/run

clean: ## remove the virtual environment and everything generated
	rm -rf "$(VENV)" cluster/pb build .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache
