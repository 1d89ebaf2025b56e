"""Each kind of expiry in docs/clock.md: directly, across a restart, and across a backup and its restore."""

import inspect
import json
import threading
from contextlib import closing

import pytest
import urllib3

from tests.conformance.clock import timeline
from tests.conformance.clock.apis import TIMEOUT_S, Apis, Queue, Redis, request
from tests.conformance.clock.application import Application
from tests.conformance.clock.kinds import (
    cache,
    dynamodb,
    gateway,
    grpc_queues,
    kafka,
    kv,
    lock,
    registry,
    s3,
    scheduler,
    search,
    sns,
    sqs,
)
from tests.conformance.clock.timeline import DAY, HOUR, MINUTE
from tests.conformance.clusters import ClusterFailed, OrreryCluster, wait_for

SERVICES = "kv,lock,registry,broker,objects,cache,gateway,scheduler,documents,notifications,search"

pytestmark = pytest.mark.timeout(600)  # The first test of each way runs all kinds.


def kinds_in(*modules):
    """Returns the public generator functions of the modules, by names such as `cache-hash-field`."""
    kinds = {}
    for module in modules:
        service = module.__name__.rpartition(".")[2]
        for name, kind in inspect.getmembers(module, inspect.isgeneratorfunction):
            if not name.startswith("_"):
                kinds[f"{service}-{name}".replace("_", "-")] = kind
    return kinds


# The kinds with the shortest limits are arranged last.
STORED = kinds_in(cache, kv, lock, registry, grpc_queues, kafka, s3, scheduler, dynamodb, sns, sqs)
ALL = kinds_in(search, gateway) | STORED


class SharedCluster(OrreryCluster):
    """A persistent cluster of one process."""

    def __init__(self, folder, application):
        routes = folder / "routes.toml"
        routes.write_text(gateway.ROUTES.format(address=application.address))
        self._options = ["--profile", "small"]
        self._options += ["--set", f"gateway.routes_file={routes}"]
        self._options += ["--set", "broker.group_delay_ms=0"]
        super().__init__(folder / "original", services=SERVICES, options=self._options)
        self.apis = Apis(self._read_env())
        self.apis.application = application

    def restart(self):
        self.command("kill", "kv-1")
        self.command("start", "kv-1")

    def back_up_and_restore(self):
        """Replaces the cluster with its backup. The ports stay the same, so that clients can reconnect."""
        backups = str(self._folder.with_name("backups"))
        self.command("backup", backups)
        self.command("down")
        self._folder = self._folder.with_name("restored")
        self.command("restore", backups, "--port-base", str(self.port_base))
        release = ("--set=scheduler.hold_http=false", "--set=notifications.hold_http=false")
        self.command("up", "--services", SERVICES, "--detach", *self._options, *release)
        self.apis.env = self._read_env()

    def _read_env(self):
        return json.loads(self.command("env", "--json"))


@pytest.fixture(scope="module")
def application():
    with Application() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def cluster(application, tmp_path_factory):
    with closing(SharedCluster(tmp_path_factory.mktemp("clock"), application)) as started:
        started.apis.advance(30 * DAY)  # No kind can pass with real time, or with an offset that is lost.
        yield started


@pytest.fixture
def apis(cluster):
    return cluster.apis


@pytest.fixture(scope="module")
def direct_errors(cluster):
    return timeline.run(ALL, cluster.apis, "direct", lambda: None)


@pytest.fixture(scope="module")
def restart_errors(cluster):
    return timeline.run(STORED, cluster.apis, "restart", cluster.restart)


@pytest.fixture(scope="module")
def restore_errors(cluster):
    return timeline.run(STORED, cluster.apis, "restore", cluster.back_up_and_restore)


@pytest.mark.parametrize("kind", ALL)
def test_directly(direct_errors, kind):
    if kind in direct_errors:
        raise direct_errors[kind]


@pytest.mark.parametrize("kind", STORED)
def test_across_a_restart(restart_errors, kind):
    if kind in restart_errors:
        raise restart_errors[kind]


@pytest.mark.parametrize("kind", STORED)
def test_across_a_backup_and_its_restore(restore_errors, kind):
    if kind in restore_errors:
        raise restore_errors[kind]


def test_a_persistent_cluster_needs_a_confirmation(cluster, apis):
    offset_s = apis.offset_s()
    with pytest.raises(ClusterFailed, match="--yes"):
        cluster.command("clock", "advance", "1h")
    assert apis.clock({"advance": "1h"}).status == 428
    cluster.command("clock", "advance", "1h", "--yes")
    assert apis.offset_s() == offset_s + HOUR


def test_the_cache_deletes_and_publishes_expired_keys_that_nobody_reads(apis):
    apis.redis("FLUSHALL")
    apis.redis("EVAL", "for i = 1, 1000 do redis.call('SET', 'key' .. i, 1, 'EX', 900) end", 0)
    apis.redis("CONFIG", "SET", "notify-keyspace-events", "Ex")
    with closing(Redis(apis.env["REDIS_URL"])) as subscriber:
        subscriber("SUBSCRIBE", "__keyevent@0__:expired")
        apis.advance(15 * MINUTE)
        assert apis.redis("DBSIZE") == 0
        assert subscriber.receive()[2].startswith("key")


def test_an_advance_starts_a_limited_number_of_runs(apis):
    queue = Queue(apis, "ticks")
    apis.schedule("tick", "rate(1 hour)", queue.arn)
    apis.advance(365 * DAY)
    # The missed runs start once. Under load, the limit on the wait for deliveries can end the advance earlier.
    assert 1 <= queue.count() <= 102
    apis.aws("scheduler").delete_schedule(Name="tick")


def test_the_nodes_stay_registered(cluster, apis):
    def checks():
        return {check["CheckID"]: check for check in apis.consul("GET", "health/checks/cache")}

    wait_for("the cache passes", lambda: apis.consul("GET", "health/service/cache?passing"), TIMEOUT_S)
    before = checks()
    apis.advance(30 * DAY)
    assert checks() == before
    assert {row["state"] for row in cluster.status()} == {"running"}


def test_signatures_keep_real_time(apis):
    client = apis.aws("s3")
    client.create_bucket(Bucket="signed")
    url = client.generate_presigned_url("get_object", {"Bucket": "signed", "Key": "a"}, ExpiresIn=900)
    form = client.generate_presigned_post("signed", "a", ExpiresIn=900)
    apis.advance(DAY)
    assert (
        urllib3.request("POST", form["url"], fields={**form["fields"], "file": ("a", b"a")}, timeout=60).status == 204
    )
    assert request("GET", url).data == b"a"
