"""The benchmarks that `make bench` runs, in the order of docs/figures.md."""

from dataclasses import dataclass
from pathlib import Path

from bench import prerequisites as needs
from bench.prerequisites import Prerequisite


@dataclass(frozen=True)
class Benchmark:
    """A module that prints Markdown, and passes its summary rows to `bench.report.record_headline`."""

    title: str
    module: str
    method: str
    """The description of the workload and of the differences between the systems."""
    arguments: str = ""
    smoke_arguments: str = ""
    """The arguments for the shortest run that still exercises every system."""
    prerequisites: tuple[Prerequisite, ...] = ()
    timeout_s: float = 240.0
    """At least three times the normal duration, so that a slow machine completes the benchmark."""
    readme_rows: int = 0
    """The number of leading summary rows that the README repeats."""

    @property
    def source_file(self) -> Path:
        path = Path(*self.module.split("."))
        return path / "__main__.py" if path.is_dir() else path.with_suffix(".py")


BENCHMARKS = {
    "kv": Benchmark(
        "kv write throughput",
        "bench.kv",
        "`etcdctl check perf --load=xl` sends 1 KiB puts from 1,000 clients to three members for 60 seconds. Both "
        "systems sync a write on a majority before they acknowledge it. The values are medians of three alternating "
        "rounds.",
        "--systems orrery etcd --rounds 3",
        "--systems orrery etcd --load s",
        (needs.ETCD, needs.ETCDCTL),
        timeout_s=1260,
        readme_rows=1,
    ),
    "kv-latency": Benchmark(
        "kv write latency",
        "bench.kv.latency",
        "One client sends sequential 1 KiB puts to the leader of three members, so no writes are batched. The "
        "systems take turns of 0.2 seconds.",
        "--seconds 4",
        "--seconds 0.2",
        (needs.ETCD,),
    ),
    "cache": Benchmark(
        "Cache",
        "bench.cache",
        "`redis-benchmark` uses 50 connections, without pipelining and with pipelines of 16. Each system has a primary "
        "and two replicas. By default, Orrery acknowledges a write when two nodes have synced it, and Redis runs with "
        "`appendfsync always`. The rows marked `everysec` compare `cache.acknowledge=two` with `appendfsync "
        "everysec`. Redis does not wait for a replica, except in one row, where `WAIT 1` follows each `SET`.",
        "--requests 30000 --rounds 3",
        "--requests 500 --rounds 1 --memory-keys 20000",
        (needs.REDIS, needs.REDIS_TOOLS),
        timeout_s=540,
        readme_rows=1,
    ),
    "cache-masters": Benchmark(
        "Cache in cluster mode",
        "bench.cache_masters",
        "`redis-benchmark` runs against one master and against three. The nodes share one machine, so the table shows "
        "commands per CPU second of the busiest node, which estimates the throughput with one core per node.",
        "--requests 40000",
        "--requests 10000",
        (needs.REDIS_TOOLS,),
    ),
    "broker": Benchmark(
        "Broker",
        "bench.broker",
        "One librdkafka client produces to and consumes from three brokers with replication factor 3. Orrery "
        "acknowledges a write when a majority has synced it to disk, even with `acks=1`. Kafka, by default, "
        "acknowledges it when all in-sync replicas have it in the page cache, or with `acks=1` when the leader has it. "
        "Both are warmed up with the same kinds of load first, Kafka three times as long for its JIT compiler. The "
        "latency test uses no linger and at most five requests in flight, the default of Kafka's Java producer. "
        "The systems run each workload in turn. Producing with `acks=1` and the workloads with 12 partitions are "
        "medians of three alternating rounds. By default, the consumer stops fetching for a second whenever its queue "
        "of 64 MiB is full, which limits its rate with 12 partitions. The row with 10 ms of backoff sets "
        "`fetch.queue.backoff.ms=10`.",
        "--quick --seconds 3",
        "--quick --seconds 0.5 --warm-up-seconds 1 --rounds 1",
        (needs.KAFKA, needs.JAVA, needs.CLIENTS),
        timeout_s=600,
        readme_rows=1,
    ),
    "broker-rebalance": Benchmark(
        "Consumer group rebalances",
        "bench.broker.rebalance",
        "20 librdkafka consumers with `group.protocol=consumer` share 60 partitions on three brokers. A rebalance ends "
        "when every partition has one owner and the shares differ by at most one. Both systems have the same "
        "heartbeat interval. Values are medians of three alternating rounds, "
        "after one round of warm-up.",
        "",
        "--rounds 1",
        (needs.KAFKA, needs.JAVA, needs.CLIENTS),
        timeout_s=360,
    ),
    "sqs": Benchmark(
        "SQS",
        "bench.sqs",
        "64 HTTP/1.1 connections send, then receive, then delete 256-byte messages in one standard queue. Orrery runs "
        "three brokers, verifies each signature, and syncs every operation on a majority. ElasticMQ is one process "
        "that keeps messages in memory and ignores signatures. Its JVM is warmed up with the same load for 25 seconds. "
        "Values are medians of three alternating rounds, and CPU time is the sum over all server processes.",
        "",
        "--requests 256 --rounds 1 --warm-up-seconds 0",
        (needs.ELASTICMQ, needs.JAVA),
        timeout_s=300,
    ),
    "notifications": Benchmark(
        "SNS",
        "bench.notifications",
        "16 HTTP/1.1 connections publish 256-byte messages to a topic with five subscribed queues, with raw delivery "
        "or in the JSON envelope. A round has 160 messages, and ends when all five queues have "
        "every message. A message counts once. Orrery runs three notifications nodes and three brokers, verifies each "
        "request's signature, syncs each message and each copy on a majority, and computes one RSA signature per "
        "message for the envelopes. moto's server is one process that keeps messages in memory, ignores the signatures "
        "of requests, creates a certificate and a signature for each envelope, and closes the connection after each "
        "response. Values are medians of three alternating rounds, and CPU time is the sum over all server processes. "
        "Memory is read after two idle seconds. Each mail message has 10 kB.",
        "",
        "--messages 20 --rounds 1 --settle-seconds 0",
        (needs.MOTO,),
        timeout_s=600,
    ),
    "objects": Benchmark(
        "Object store",
        "bench.objects",
        "`wrk` sends presigned S3 requests. The systems differ in durability. Orrery runs three processes, replicates "
        "small objects, erasure-codes large ones (4+2), and calls fsync before it acknowledges a PUT. SeaweedFS runs "
        "one process with its defaults: one copy and no fsync. nginx serves static files, as an upper bound for GET.",
        "--quick",
        "--quick --seconds 1 --load 1200",
        (needs.SEAWEEDFS, needs.NGINX, needs.WRK),
        timeout_s=420,
        readme_rows=1,
    ),
    "small-objects": Benchmark(
        "Object store in the small profile",
        "bench.small_objects",
        "A round writes 200 objects of 256 KiB, with the signed SHA-256 digest and the CRC32 that boto3 sends. Values "
        "are medians of seven alternating rounds. Orrery verifies both, writes two copies to files, and commits the "
        "metadata to its log. The test fixture skips fsync. MiniStack keeps the objects in memory, and ignores "
        "signatures.",
        "",
        "--objects 16 --rounds 1",
        (needs.MINISTACK,),
    ),
    "gateway": Benchmark(
        "Gateway",
        "bench.gateway",
        "`wrk` uses 64 HTTP/1.1 connections to one single-threaded proxy at a time, in front of an nginx that responds "
        "from memory. Values are medians of nine rounds. `h2load` measures latency at 2,000 requests per second. "
        "All ratios refer to nginx as a plain proxy with identical requests, also for the gateway's variants.",
        "",
        "--rounds 1 --latency-seconds 1",
        (needs.NGINX, needs.HAPROXY, needs.WRK, needs.H2LOAD, needs.CLIENTS),
        readme_rows=1,
    ),
    "gateway-http2": Benchmark(
        "Gateway with HTTP/2 and gRPC",
        "bench.gateway_http2",
        "`h2load` uses 8 connections with 16 streams each. The load generator and the upstream also limit throughput, "
        "so the proxy's CPU time per request is the better measure.",
        "--requests 20000",
        "--requests 2000 --rounds 1",
        (needs.NGINX, needs.H2LOAD, needs.TASKSET),
    ),
    "json-api": Benchmark(
        "JSON API",
        "bench.json_api",
        "`wrk` sends the same JSON request through the gateway to an Orrery service, and through a transcoding proxy "
        "to a grpc.aio server.",
        "--seconds 1",
        "--seconds 1 --rounds 1",
        (needs.WRK,),
    ),
    "lock": Benchmark(
        "Locks",
        "bench.lock",
        "One session acquires and releases a lock repeatedly, and then 64 sessions contend for one lock. The peer is "
        "etcd's lock recipe in a Python client, connected to the leader for the uncontended test. Both make two "
        "replicated writes per acquire and release. The lock service adds one network hop to each. In the "
        "uncontended test, the systems take turns of 0.2 seconds.",
        "--seconds 2",
        "--seconds 0.2",
        (needs.ETCD,),
    ),
    "registry": Benchmark(
        "Registry",
        "bench.registry",
        "One client registers 5,000 instances, renews them, queries services of 20 instances, and measures how long a "
        "health change takes to reach 200 watchers. The peer is service discovery on etcd with leased JSON keys. "
        "The values are medians of five alternating rounds.",
        "--instances 5000 --queries 2000 --rounds 5",
        "--instances 100 --queries 50",
        (needs.ETCD,),
        timeout_s=600,
    ),
    "registry-dns": Benchmark(
        "Registry DNS",
        "bench.registry_dns",
        "`dnsperf` queries one server process from another core. Orrery's catalog changes ten times per second, and "
        "dnsmasq's records are static. The table shows responses per CPU second of the server.",
        "--seconds 1.5",
        "--seconds 0.2",
        (needs.DNSMASQ, needs.DNSPERF, needs.TASKSET),
    ),
    "consul-kv": Benchmark(
        "Consul's KV store",
        "bench.consul_kv",
        "`wrk` writes and reads 1,000 keys with 256-byte values over 64 connections, to one of three registry "
        "processes or to the leader of three Consul servers. Orrery stores the keys on three kv members. Both systems "
        "sync a write on a majority before they acknowledge it. Values are medians of three alternating rounds.",
        "",
        "--seconds 1 --rounds 1",
        (needs.CONSUL, needs.WRK),
    ),
    "telemetry": Benchmark(
        "Telemetry",
        "bench.telemetry",
        "Orrery's CPU time and memory are the sums over three replicas, and it syncs a write on a majority before it "
        "acknowledges it. Prometheus is one process that does not sync each write, and Jaeger is one process that "
        "keeps spans in memory. Senders connect to all replicas. A remote write request has 2,000 samples, and a gRPC "
        "export has 512 spans with 8 attributes each. Orrery's write cost includes sealing the samples into a block. "
        "Queries read Orrery's head and then that block; Prometheus reads its head both times. Sizes are those of one "
        "copy of the compressed samples, without labels, at exact 15-second intervals. The recorded series come from "
        "idle kv and registry processes, scraped four times per second. When idle, Orrery and Prometheus scrape nine "
        "processes every 15 seconds, and only Orrery evaluates alerting rules.",
        "",
        "--series 2000 --scrapes 24 --queries 1 --span-requests 12 --idle-seconds 1",
        (needs.PROMETHEUS, needs.JAEGER),
        timeout_s=360,
    ),
    "documents": Benchmark(
        "Documents",
        "bench.documents",
        "64 HTTP/1.1 connections write and read items of about 250 bytes. Reads are eventually consistent, and a query "
        "returns 10 items. Orrery runs three nodes, verifies each signature, and syncs every write on a majority. "
        "dynalite 4.0.0 is one process that keeps items in memory and ignores signatures. Rates are medians of three "
        "alternating rounds, and CPU time is the sum over all server processes. Latencies are those of one client. "
        "The failover time runs from the SIGKILL of a shard's leader to the next acknowledged write in that shard.",
        "",
        "--requests 200 --rounds 1",
        (needs.DYNALITE, needs.NODE),
        timeout_s=300,
    ),
    "search": Benchmark(
        "Search",
        "bench.search",
        "One client indexes 50,000 generated documents of 20 to 140 words into one shard, in bulk requests of 1,000. "
        "Then 64 connections send queries whose words are drawn from the documents, so common words dominate. Orrery "
        "runs three nodes and syncs every write on a majority. The queries go to one node, or in the rows for all "
        "nodes to the shared address, where fewer searches share each pair of read barriers. Orrery's indexing rate "
        "counts the CPU time of the busiest node, and its query rates and memory count all three. OpenSearch is one "
        "node with its default heap of 1 GiB and without its request cache. Its JVM is warmed up with the same "
        "workloads on 60,000 documents and 84,000 queries, and the JIT compiler's CPU time is not counted. Query "
        "rates are medians of five alternating rounds. The indexing rate is the median of three alternating loads, "
        "and excludes the compaction that Orrery starts after an idle minute. "
        "Memory is the resident size, before the first load and after the queries. "
        "Unlike in the summary, its ratios here divide Orrery's size by OpenSearch's.",
        "",
        "--documents 2000 --queries 200 --rounds 1 --loads 1 --warm-up-rounds 0 --idle-seconds 0",
        (needs.OPENSEARCH,),
        timeout_s=600,
    ),
    "scheduler": Benchmark(
        "Scheduler",
        "bench.scheduler",
        "Three nodes hold 100,000 interval schedules whose due times are evenly spread, so 1,000 runs are due per "
        "second. Each run is committed on a quorum, sent to a webhook on the same machine, and recorded in the "
        "history. The measurement covers 20 seconds of first runs, after all schedules exist and after a warm-up. The "
        "delay is the time from the due time to the arrival at the webhook. Memory is the peak resident size of the "
        "largest process.",
        "",
        "--schedules 500 --rate 100 --seconds 2",
        timeout_s=400,
    ),
    "tables": Benchmark(
        "Table catalog",
        "bench.tables",
        "Eight clients each commit 50 snapshots to their own table of 20 columns, and then load it 50 times. Both "
        "catalogs store metadata files in the same three object nodes. Orrery runs three catalog nodes, syncs each "
        "pointer on a majority, and caches the immutable metadata files. Iceberg's reference servlet is one process "
        "with a JDBC catalog in SQLite, and reads the metadata file for every request. Its JVM is warmed up with the "
        "same load for 45 seconds. Rates are medians of three alternating rounds. CPU time is the sum over the "
        "catalog's processes, with the JIT compiler and without the object store.",
        "",
        "--requests 3 --rounds 1 --warm-up-seconds 0",
        (needs.ICEBERG, needs.JAVA),
        timeout_s=420,
    ),
    "tables-mirror": Benchmark(
        "Topic mirror",
        "bench.tables_mirror",
        "A mirror copies a backlog of one million JSON records with five fields from four partitions to a table, in a "
        "cluster with the small profile. CPU time and peak resident memory are those of the worker process, including "
        "its start. A query then verifies that the table has each record once.",
        "",
        "--records 1000",
        timeout_s=300,
    ),
    "placement": Benchmark(
        "Three and six nodes",
        "bench.placement",
        "Two clusters of three nodes receive the same data in seven parts, from 96 connections that are divided evenly "
        "among the nodes. After the first part, `orrery add` gives one of them six nodes. The clusters alternate in "
        "the last three parts. The CPU time is the sum over these parts, each until all nodes are idle. "
        "Stored bytes are the disk space after a clean stop, without the Raft "
        "log, whose size does not depend on the amount of data. Documents are items of 250 bytes in one table, search "
        "has one index of four shards, and objects have 1 KiB, so that they are stored in the metadata of 24 buckets. "
        "Their rows name the value of `objects.shards`. The second table has the batch sizes of the last part.",
        "",
        "--scale 0.01 search",
        timeout_s=2400,
    ),
    "console": Benchmark(
        "Console",
        "bench.console",
        "A cluster with the small profile has one million keys each in kv and the cache, one million records in four "
        "partitions, and 100,000 objects in one folder. A visit lasts from Chromium's navigation until the list has 50 "
        "rows; each page is visited five times. A search for a substring reads all items, and finds one. Memory is the "
        "peak resident memory of the console's process.",
        "",
        "--items 1000",
        (needs.CHROMIUM,),
        timeout_s=2400,
    ),
    "postgres": Benchmark(
        "PostgreSQL proxy",
        "bench.postgres",
        "`pgbench` uses 8 connections and one thread, at scale 10. It reaches one server over loopback TCP in three "
        "ways: through `DATABASE_URL`, through PgBouncer in session mode, and directly. Both proxies connect to the "
        "server's Unix socket. The cluster has the small profile and skips fsync, so that the disk does not hide the "
        "cost of a proxy. Each workload has six rounds of 2 seconds per route, one for each order of the routes. "
        "Rates are medians, and exclude the time to connect. A ratio is the median of the rounds' ratios here, and the "
        "ratio of the medians in the summary. Parentheses "
        "give the lowest and the highest round. The request log is off, except in the last row.",
        "",
        "--seconds 1 --rounds 1 --scale 1",
        (needs.POSTGRES, needs.PGBOUNCER),
        timeout_s=660,
    ),
    "users": Benchmark(
        "Authorization overhead",
        "bench.users",
        "Eight connections send the same requests to three clusters in the small profile, in short rounds on one CPU. "
        "The table shows the server's user and system CPU time per request, and the median difference of paired rounds "
        "with its 95% confidence interval. With `users`, the client's grants cover one prefix. `header only` sends a "
        "token to the cluster without users. `control` is a second cluster without users, which shows the error "
        "between identical processes. S3 verifies signatures in all clusters.",
        "--starts 1 --rounds 250",
        "--starts 1 --rounds 1",
        timeout_s=420,
    ),
    "tracing": Benchmark(
        "Tracing overhead",
        "bench.tracing",
        "One client sends sequential unsampled requests to the gateway's proxy, with the default sample ratio of 0, "
        "and to a gRPC echo server. The table shows the server's user and system CPU time per request. Each pair has "
        "one round of 20 requests with the tracer enabled, as when the telemetry service runs, and one with it "
        "disabled, in random order. The difference is the median over all pairs, with its confidence interval. The "
        "baseline is a disabled tracer, not code without tracing: both states search for `traceparent`, and the gRPC "
        "server parses and propagates it in both, so the difference excludes those costs. Each `traceparent` is "
        "unique, which also causes misses in the servers' header caches.",
        "--seconds 4",
        "--seconds 0.1",
    ),
    "rpc": Benchmark(
        "RPC engine",
        "bench.rpc",
        "The same servicer runs on Orrery's gRPC engine, on grpc.aio and on grpcio's threaded server, pinned to one "
        "core, with `h2load` on another. The client rows compare the two asyncio clients against Orrery's server.",
        "--seconds 1",
        "--seconds 0.1",
        (needs.H2LOAD, needs.TASKSET),
    ),
    "replica": Benchmark(
        "Raft replication",
        "bench.replica",
        "Three processes replicate and sync commands of one size for a state machine that only counts them. The second "
        "table has the cost of one small entry on each node. Each writer there has one command in flight.",
        "--seconds 3",
        "--seconds 0.3",
    ),
    "storage": Benchmark(
        "Storage engines",
        "bench.storage",
        "Each engine is called from Python with unordered 16-byte keys and 100-byte values, without compression. The "
        "data fits in memory. `btree` and `lsm` are Orrery's engines, and `dict` is a baseline without durability.",
        "--keys 100000",
        "--keys 5000",
        (needs.STORAGE_PEERS,),
    ),
    "discovery": Benchmark(
        "Load balancing",
        "bench.discovery",
        "The tables show the CPU time to pick an endpoint, the overhead of a balanced channel over a plain one, and "
        "the key distribution of the hash ring.",
        "--quick",
        "--quick",
    ),
    "simulator": Benchmark(
        "Simulator",
        "bench.sim",
        "The simulator runs empty callbacks, an echo workload and the kv scenario. All rates are per CPU second.",
    ),
    "idle": Benchmark(
        "Idle cluster",
        "bench.idle",
        "`orrery up --detach` starts a new cluster with the default services, and then one with `--services all`. No "
        "client is connected. The measurement lasts 30 s and begins 34 s after the start, when one-time work has "
        "ended. The values are sums over all processes, including the console. "
        "PSS divides each shared page among the processes that map it, so its sum is the memory that the cluster "
        "occupies. RSS counts a shared page once per process. A wakeup is a voluntary context switch.",
        "",
        "--settle-seconds 0 --seconds 0.5",
        timeout_s=300,
    ),
    "fixture": Benchmark(
        "Test fixture",
        "bench.fixture",
        "`orrery.testing.Cluster` starts, resets and closes the default services in the small profile. The second "
        "table has the waits of a pytest session in a project with an `orrery.toml`. Each reset "
        "there includes one request to each service that the tests use: the cache, or the cache and kv. If PostgreSQL "
        "is installed, a third table has the medians with and without `postgres`, whose init file creates a table of "
        "10,000 rows. All rows are updated before each reset.",
        "--rounds 2 --report-only",
        "--rounds 1 --report-only",
        timeout_s=400,
    ),
    "snapshots": Benchmark(
        "Snapshots",
        "bench.snapshots",
        "A temporary cluster has 2,000 Redis keys, and 100 PostgreSQL tables of 200 rows, each with four indexes and a "
        "foreign key. Each round changes six rows in four tables and four keys, restores a snapshot through the HTTP "
        "API, and verifies the data on the same connections. In a second cluster, every table and the cache are ten "
        "times as large. A third server with the same settings drops the database and creates it from a template, "
        "with each `STRATEGY`; the summary has the faster one. That time excludes Redis and reconnecting. No server "
        "calls fsync. The systems alternate for 50 rounds.",
        "--report-only",
        "--rounds 1 --rows 10 --report-only",
        (needs.POSTGRES,),
        timeout_s=400,
    ),
    "suites": Benchmark(
        "Test suites of other projects",
        "bench.suites",
        "The unchanged tests of [django-redis](https://github.com/jazzband/django-redis), "
        "[aetcd](https://github.com/martyanov/aetcd) and [aiodynamo](https://github.com/HENNGE/aiodynamo) run with "
        "`orrery run`, and with one process of a server that the project's tests support. The time is the median of "
        "two alternating rounds. It includes the start of each server and Orrery's shutdown; the peers are killed. "
        "Only etcd calls fsync. django-redis runs with two workers, and without the cases that need Sentinel or a Unix "
        "socket. One test of aetcd, which pauses the members of a cluster, is omitted. Its tests that fail on Orrery "
        "activate alarms or create users. aiodynamo skips transactions and some conditions on dynalite, whose delays "
        "for creating, updating and deleting tables are set to 0.",
        "--rounds 2",
        "--rounds 1 aiodynamo",
        (needs.SUITES, needs.UNSHARE, needs.IP, needs.REDIS, needs.ETCD, needs.ETCDCTL, needs.DYNALITE, needs.NODE),
        timeout_s=1800,
    ),
    "explore": Benchmark(
        "Exploration",
        "bench.explore",
        "`orrery explore` runs with one job on generated pytest suites of 1 and 7 tests, each of which sends one "
        "request. The overhead per rerun is the difference of the times, divided by the difference of the runs. It "
        "includes the reset of a cluster with the small profile and no seed steps, the fork, the rule and the request "
        "log. With `clean_orrery`, it also includes a quarter of another reset, because the suite's first run resets "
        "the cluster for each test and is not counted as a run. The cases alternate for five rounds.",
        "--report-only",
        "--tests 1 --rounds 1 --report-only",
        timeout_s=900,
    ),
    "explore-shop": Benchmark(
        "Time to find bugs",
        "bench.explore.shop",
        "`orrery explore` runs with its default options on a fixed copy of `examples/shop` that has eight tests. The "
        "time ends when each test has a finding. The table summarizes three rounds.",
        "--report-only",
        "--rounds 1 --report-only",
        (needs.SHOP,),
        timeout_s=1200,
    ),
    "graph": Benchmark(
        "Property graph",
        "bench.graph",
        "Each graph is in its own cluster of three kv members, and each node has ten outgoing edges. One blocking "
        "client queries the graphs in turn. A query starts at a random node, and returns the last node of each of "
        "its 100 paths of two edges, with its properties.",
    ),
    "ids": Benchmark(
        "ID generation",
        "bench.ids",
        "Each generator runs in one thread. Rates are per CPU second, including any lease renewals.",
    ),
    "rga": Benchmark(
        "Replicated text",
        "bench.rga",
        "The replicated growable array (RGA) applies local and remote edits. The baseline is a plain `str`, which "
        "cannot merge concurrent edits. Rates are per CPU second.",
    ),
    "structures": Benchmark(
        "Data structures", "bench.structures", "Each data structure runs in one thread. Rates are per CPU second."
    ),
}
