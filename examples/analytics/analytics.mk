# The targets of examples/analytics. `make help-analytics` lists them.

.PHONY: analytics-engines

ANALYTICS := examples/analytics
ENGINES := build/analytics
ORDERS ?= 1000

# Exports the cluster's addresses and keys, and stops the recipe if the cluster lacks a service.
WITH_CLUSTER = unset ORRERY_KAFKA_BOOTSTRAP PYICEBERG_CATALOG__DEFAULT__URI; eval "$$($(BIN)/orrery env)"; \
	test -n "$$ORRERY_KAFKA_BOOTSTRAP" -a -n "$$PYICEBERG_CATALOG__DEFAULT__URI" \
	|| { echo "$@: no cluster with a broker and a catalog is running: make up SERVICES=broker,tables" >&2; exit 1; }; \
	export AWS_EC2_METADATA_DISABLED=true;

# These options shorten the start of a JVM. Remove them for large data.
JVM_OPTIONS := -XX:TieredStopAtLevel=1 -XX:+UseSerialGC
COPY_JARS = MAVEN_OPTS="$(JVM_OPTIONS)" mvn --quiet --batch-mode --file $(ANALYTICS)/pom.xml -Dtarget="$$PWD/$(@D)"

$(ENGINES)/spark/.stamp: requirements/spark.lock $(ANALYTICS)/pom.xml | setup
	@echo "analytics: installing Spark (needs Java 17 and Maven)"
	@$(INSTALL_LOCKED)
	@$(COPY_JARS) dependency:copy@spark
	@touch $@

$(ENGINES)/flink/.stamp: requirements/flink.lock $(ANALYTICS)/pom.xml | setup
	@echo "analytics: installing Flink (needs Java 17 and Maven)"
	@$(INSTALL_LOCKED)
	@$(COPY_JARS) dependency:copy@flink dependency:copy@flink-s3
	@ln -s "$$PWD/$(@D)"/lib/python*/site-packages/pyflink/lib/*.jar $(@D)/jars
	@touch $@

# `airflow dags test` starts no server. The DAG runs `make`, so it needs no Spark provider.
AIRFLOW = AIRFLOW_HOME="$$PWD/$(ENGINES)/airflow/home" AIRFLOW__CORE__DAGS_FOLDER="$$PWD/$(ANALYTICS)" \
	AIRFLOW__CORE__LOAD_EXAMPLES=false AIRFLOW__METRICS__STATSD_ON=false AIRFLOW__METRICS__OTEL_ON=false \
	AIRFLOW__TRACES__OTEL_ON=false AIRFLOW__SENTRY__SENTRY_ON=false SCARF_ANALYTICS=false DO_NOT_TRACK=1 \
	$(ENGINES)/airflow/bin/airflow

$(ENGINES)/airflow/.stamp: requirements/airflow.lock | setup
	@echo "analytics: installing Airflow"
	@$(INSTALL_LOCKED)
	@$(AIRFLOW) db migrate >$(@D)/migrate.log
	@touch $@

analytics-engines: $(ENGINES)/spark/.stamp $(ENGINES)/flink/.stamp $(ENGINES)/airflow/.stamp

SPARK_SUBMIT = PATH="$$PWD/$(ENGINES)/spark/bin:$$PATH" SPARK_CONF_DIR=$(ANALYTICS)/conf SPARK_LOCAL_IP=127.0.0.1 \
	spark-submit --driver-class-path "$$PWD/$(ENGINES)/spark/jars/*" --driver-java-options "$(JVM_OPTIONS)"

##@ Analytics example

analytics-orders: $(call runtime_stamps,tables) ## write sample orders for examples/analytics (ORDERS=1000; after make up SERVICES=broker,tables)
	@$(WITH_CLUSTER) $(BIN)/python $(ANALYTICS)/orders.py $(ORDERS)

analytics-ingest: $(ENGINES)/spark/.stamp ## copy new orders to an Iceberg table with Spark Structured Streaming (FOLLOW=1 keeps running)
	@$(WITH_CLUSTER) $(SPARK_SUBMIT) $(ANALYTICS)/spark_jobs.py ingest $(if $(FOLLOW),--follow)

analytics-spark: $(ENGINES)/spark/.stamp ## join and aggregate Iceberg tables with a Spark batch job
	@$(WITH_CLUSTER) $(SPARK_SUBMIT) $(ANALYTICS)/spark_jobs.py report

analytics-flink: $(ENGINES)/flink/.stamp ## aggregate orders in event-time windows with Flink, until Ctrl-C
	@$(WITH_CLUSTER) FLINK_CONF_DIR=$(ANALYTICS)/conf FLINK_PLUGINS_DIR="$$PWD/$(ENGINES)/flink/plugins" \
		java $(JVM_OPTIONS) $(foreach package,lang nio util,--add-opens java.base/java.$(package)=ALL-UNNAMED) \
		-Dlog4j.configurationFile=$(ANALYTICS)/conf/log4j2.properties \
		-cp "$(ENGINES)/flink/jars/*" $(ANALYTICS)/Windows.java $(ANALYTICS)/windows.sql

analytics-airflow: $(ENGINES)/airflow/.stamp $(ENGINES)/spark/.stamp ## run the two Spark jobs as an Airflow DAG
	@$(AIRFLOW) dags test revenue
