# The suites that CI does not run. `make help-suites` lists them.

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

shop-packages: setup ## install the packages of examples/shop
	@$(MAKE) --no-print-directory --silent NAME=shop build/examples/shop/.stamp

shop-test: shop-packages ## explore examples/shop with its bugs and with their fixes, and replay the findings (RUNS=5)
	@SHOP_RUNS=$(RUNS) $(PYTEST) -raP --timeout 900 tests/shop

explore-recall: setup ## explore 20 public bugs of other libraries, before and after their fixes (ONLY=huey-lock; needs Linux, iproute2, git, npm, postgresql)
	@$(BIN)/python -m tests.recall --only=$(ONLY)

release-programs: setup clients build/programs/.stamp ## run the examples, documented commands and client tests of the previous release against this checkout (needs the tools of conformance)
	@$(PYTEST) tests/upgrade/test_manual.py tests/upgrade/test_settings.py
	@$(BIN)/python -m tests.upgrade.release_programs $(PYTEST_ARGUMENTS)

aws-sdk-tests: setup clients ## test the AWS APIs with the AWS CLI, boto3, the JavaScript and Java SDKs and Spring Cloud AWS (needs npm, java, mvn)
	@$(PYTEST) --timeout 900 tests/conformance/aws_sdks/*_suite.py

# The comparison runs first, because it lists all sessions, and OpenTofu leaves some until they expire.
consul-tests: setup clients consul-peer build/consul-programs/bin/traefik ## test Consul's keys and sessions with node-consul, Traefik, Spring and OpenTofu, and `consul lock` under faults (needs micromamba, npm, java, mvn)
	@CONSUL_SEEDS=50 $(PYTEST) --timeout 900 tests/conformance/registry/test_comparison.py tests/conformance/registry/test_kv_clients.py tests/conformance/registry/*_suite.py

search-rest-tests: setup opensearch-peer build/rest-spec/.stamp ## run the document and search tests of Elasticsearch's YAML suite (needs mvn, micromamba)
	@$(BIN)/python -m tests.conformance.search.rest_spec

search-peer: setup ## compare the search engine with OpenSearch on random requests (OPENSEARCH_PEER_URL=URL, a disposable server)
	@$(BIN)/python -m tests.conformance.search.peer

search-ranking: setup opensearch-peer ## compare the first hits of 200 queries with OpenSearch's (SEED=1; needs micromamba, appstream)
	@$(BIN)/python -m tests.conformance.search.ranking $(if $(SEED),--seed $(SEED))

search-extremes: setup ## send extreme documents and searches to a real node under a memory and time cap (Linux)
	@$(PYTEST) -v -s --timeout 600 tests/chaos/search_extremes/*_suite.py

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

# The major version of PostgreSQL in the image of `make override-test`.
POSTGRES ?= 17

override-test: setup ## test `orrery init --override` with Docker Compose (BASE=... as for `make image WITH=postgres`)
	@ORRERY_BASE=$(BASE) $(BIN)/orrery container --build --postgres $(POSTGRES)
	@ORRERY_POSTGRES=$(POSTGRES) $(PYTEST) tests/compose/test_override.py

deployments-test: setup ## run the containers of compose and Kubernetes with users as local processes (Linux)
	@$(PYTEST) tests/deployments

# The kv seeds of the determinism check. `make sim` runs the first ten, which inject every kind of fault.
DETERMINISM_SEEDS = 1..50

sim-determinism: setup ## check that 50 kv seeds give equal traces in two processes with different hash seeds
	@$(BIN)/orrery sim determinism --scenario kv --seeds $(DETERMINISM_SEEDS)

sim-safeguards: setup ## disable each safeguard in turn, and search for a seed that fails without it
	@$(BIN)/orrery sim safeguards

soak-storage: setup ## compare the engines with a dict under random operations on a million keys (takes minutes)
	@$(BIN)/python -m bench.soak_storage
	@$(BIN)/python -m bench.storage.soak btree
