# The benchmarks and their peers. `make bench-list` lists them.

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

##@ Individual benchmarks

bench-broker: clients kafka-peer ## compare three brokers with Apache Kafka
bench-broker-rebalance: clients kafka-peer ## compare rebalances of 20 consumers with Apache Kafka
bench-cache: ## compare the cache with redis-server (needs redis-server)
bench-console: ## measure the console's pages with a million keys and records, and 100,000 objects (needs chromium)
bench-consul-kv: consul-peer ## compare the reads and writes of Consul's keys with three Consul servers (needs wrk)
bench-documents: $(if $(ITEMS),,dynalite-peer) ## compare the documents service with dynalite, or measure its memory (ITEMS=5000000)
bench-explore: shop-packages ## measure the overhead of one rerun of orrery explore, and compare its time to find the bugs of the shop with release 0.5
bench-fixture: ## measure how long the test fixture takes to start and reset a cluster, and to advance its clock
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
bench-release: clients ## compare the speed of nine services and of Raft with the last release, in alternating turns (FROM=COMMIT, ONLY=kv; needs wrk, nginx, redis-tools)
bench-replica: ## measure replication throughput and the cost of one log entry, with a no-op state machine
bench-rpc: ## compare the RPC engines; writes a table and a plot to build/bench-rpc (needs h2load)
bench-scheduler: ## measure the throughput, delay and memory of the scheduler with 100,000 schedules
bench-search: opensearch-peer ## compare the search service with OpenSearch (optional: CRANFIELD=DIR, a checkout of oussbenk/cranfield-trec-dataset)
bench-small-objects: ministack-peer ## compare PutObject in the small profile with MiniStack and release 0.4
bench-snapshots: ## compare the restore of a snapshot with a PostgreSQL template (needs postgresql)
bench-sqs: elasticmq-peer ## compare the SQS API of three brokers with ElasticMQ
bench-storage: peers ## compare the storage engines with RocksDB and LMDB; writes to build/bench-storage (KEYS=1000000)
bench-suites: suite-sources dynalite-peer ## time three projects' test suites on Orrery and on their usual servers (needs redis-server, etcd-server, etcd-client, nodejs, iproute2)
bench-tables: iceberg-peer ## compare the catalog with Iceberg's reference REST servlet
bench-tables-mirror: ## measure the CPU time and memory with which a mirror copies a million records
bench-telemetry: jaeger-peer ## compare the telemetry service with Prometheus and Jaeger, and measure tracing overhead (needs prometheus)
bench-users: ## compare the CPU time per request with and without users

# `make bench-a-b` runs the module bench.a_b, unless the target sets other modules.
BENCH_MODULES = $(subst -,_,$*)
bench-broker-rebalance: BENCH_MODULES = broker.rebalance
bench-explore: BENCH_MODULES = explore explore.shop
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

##@ Peers

consul-peer: build/consul/bin/consul ## install Consul from conda-forge, for bench-consul-kv and the conformance tests (needs micromamba)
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

build/consul/%: CONDA_PACKAGE = consul=1.7.3
build/consul-programs/%: CONDA_PACKAGE = opentofu=1.11.5 traefik=3.7.1
build/gdal/%: CONDA_PACKAGE = libgdal-core geos
build/jaeger/%: CONDA_PACKAGE = jaeger-all-in-one=1.31
build/opensearch/%: CONDA_PACKAGE = opensearch=3.5.0
build/seaweedfs/%: CONDA_PACKAGE = seaweedfs=4.18

build/consul/bin/consul build/consul-programs/bin/traefik build/gdal/lib/libgdal.so \
		build/jaeger/bin/jaeger-all-in-one build/opensearch/libexec/opensearch/bin/opensearch build/seaweedfs/bin/weed:
	@$(call require_program,micromamba,install it first)
	@micromamba create --yes --quiet --prefix "$$PWD/build/$(PEER)" --channel conda-forge $(CONDA_PACKAGE)

build/dynalite/.stamp: bench/documents/package.json bench/documents/package-lock.json
	@$(call require_program,npm,apt-get install npm)
	@mkdir -p build/dynalite && cp $^ build/dynalite
	@cd build/dynalite && npm ci --silent --no-audit --no-fund --ignore-scripts
	@touch $@
