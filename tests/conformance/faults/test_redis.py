"""The faults of the Redis protocol as redis-py sees them, in a cluster of three cache nodes."""

import json
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from plugin.errors import OperatorError
from tests.conformance.clients import ROOT, clients_skip_reason, python_session
from tests.conformance.clusters import OrreryCluster, orrery_nodes, orrery_skip_reason, wait_for
from tests.conformance.faults.rules import fault_rule

WAIT_S = 30
CLOSED = "ConnectionError: Connection closed by server."
TIMED_OUT = "TimeoutError"
INCREMENT = "return(redis.call('INCR',KEYS[1]))"


class RedisPy:
    """A process with redis-py."""

    def __init__(self, process: "subprocess.Popen[str]") -> None:
        self._process = process

    def __call__(self, url: str, *commands: str | Sequence[str], **options: Any) -> Any:
        """Returns the replies to commands, or the exception as `NAME: MESSAGE`. See `redis_session.call`."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        words = [each.split() if isinstance(each, str) else each for each in commands]
        print(json.dumps({"url": url, "commands": words, **options}), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())


class Cache(OrreryCluster):
    """Three cache nodes. The primary delegates slots as soon as cluster clients are active."""

    def __init__(self, folder: Path, client: RedisPy) -> None:
        super().__init__(folder, services="cache", options=("--set", "cache.lend_at=20"))
        self.folder = folder
        self.client = client
        self.nodes = orrery_nodes(self.port_base, "cache")

    def urls(self, port: str = "client") -> list[str]:
        return [f"redis://{node.address(port)}" for node in self.nodes]

    def __call__(self, *commands: str | Sequence[str], **options: Any) -> Any:
        return self.client(self.urls()[0], *commands, **options)

    def get(self, key: str) -> Any:
        return self(f"GET {key}")[0]


@pytest.fixture(scope="module")
def client() -> Iterator[RedisPy]:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    command = python_session("tests.conformance.faults.redis_session")
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield RedisPy(process)


@pytest.fixture(scope="module")
def cache(tmp_path_factory: pytest.TempPathFactory, client: RedisPy) -> Iterator[Cache]:
    with closing(Cache(tmp_path_factory.mktemp("redis-faults"), client)) as started:
        yield started


@pytest.fixture
def key(request: pytest.FixtureRequest) -> str:
    """Returns a key that no other test uses."""
    return "".join(letter for letter in request.node.name if letter.isalnum())[-60:]


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize(
    ("fault", "seen", "value"),
    [
        ("drop-request", CLOSED, None),
        ("drop-response", CLOSED, "1"),
        ("error", "BusyLoadingError: Redis is loading the dataset in memory", None),
    ],
)
def test_a_failed_write_is_retried(cache: Cache, key: str, protocol: int, fault: str, seen: str, value: str) -> None:
    with fault_rule(cache.folder, f"redis:INCR:{key}#1 {fault}") as rule:
        assert cache(f"INCR {key}", protocol=protocol) == seen
        assert cache.get(key) == value
        (hints,) = (entry.hints for entry in rule.entries() if entry.fault)
        assert hints
        assert (rule.hits, hints.is_applied, hints.is_idempotent) == (1, value is not None, False)
    with fault_rule(cache.folder, f"redis:INCR:{key}2#1 {fault}"):
        assert cache(f"INCR {key}2", protocol=protocol, retries=1) == [2 if value else 1]


@pytest.mark.parametrize(
    ("code", "port", "seen"),
    [
        ("BUSY", "client", "ResponseError: BUSY Redis is busy running a script."),
        ("READONLY", "client", "ReadOnlyError: You can't write against a read only replica."),
        ("OOM", "client", "OutOfMemoryError: command not allowed when used memory"),
        ("NOREPLICAS", "client", "ResponseError: NOREPLICAS Not enough good replicas"),
        ("MISCONF", "client", "ResponseError: MISCONF Redis is configured to save RDB snapshots"),
        ("MASTERDOWN", "client", "MasterDownError: Link with MASTER is down"),
        ("CLUSTERDOWN", "cluster", "ClusterDownError: The cluster is down"),
        ("TRYAGAIN", "cluster", "TryAgainError: Multiple keys request during rehashing of slot"),
    ],
)
def test_named_errors(cache: Cache, key: str, code: str, port: str, seen: str) -> None:
    with fault_rule(cache.folder, f"redis:MSET error={code}") as rule:
        results = [cache.client(url, f"MSET {{{key}}}a 1 {{{key}}}b 2") for url in cache.urls(port)]
        served = [result for result in results if not result.startswith("MovedError")]
        assert [result[: len(seen)] for result in served] == [seen] * (3 if port == "client" else 1)
        assert rule.hits == len(served)
    assert cache.get(f"{{{key}}}a") is None


@pytest.mark.parametrize("rule", ["redis:GET error=READONLY", "redis:SET error-after", "redis:GET partial"])
def test_a_fault_that_redis_cannot_show_is_rejected(cache: Cache, rule: str) -> None:
    with pytest.raises(OperatorError, match="no matching operation has"), fault_rule(cache.folder, rule):
        pass


def test_a_delayed_write_lands_after_its_retry(cache: Cache, key: str) -> None:
    for url in cache.urls():
        with fault_rule(cache.folder, f"redis:SET:{key}#1 delay=1h") as rule:
            assert cache.client(url, f"SET {key} old", socket_timeout=0.2).startswith(TIMED_OUT)
            wait_for("the write is delayed", lambda: rule.hits == 1, WAIT_S)
            assert cache(f"SET {key} new", f"GET {key}") == [True, "new"]
        wait_for("the delayed write is applied", lambda: cache.get(key) == "old", WAIT_S)


def test_a_delayed_response_follows_the_write(cache: Cache, key: str) -> None:
    with fault_rule(cache.folder, f"redis:INCR:{key} delay-response=1h"):
        assert cache(f"INCR {key}", socket_timeout=0.2).startswith(TIMED_OUT)
        wait_for("the write is applied", lambda: cache.get(key) == "1", WAIT_S)


@pytest.mark.parametrize(
    ("fault", "seen", "value"),
    [
        ("drop-request", CLOSED, "1"),
        ("drop-response", CLOSED, "2"),
        ("error=READONLY", [1, "ReadOnlyError: You can't write against a read only replica.", 2], "2"),
        ("delay=100ms", [1, 2, 3], "3"),
        ("delay-response=100ms", [1, 2, 3], "3"),
    ],
)
def test_pipeline(cache: Cache, key: str, fault: str, seen: object, value: str) -> None:
    with fault_rule(cache.folder, f"redis:INCR#2 {fault}"):
        began_s = time.monotonic()
        assert cache(*[f"INCR {key}"] * 3, mode="pipeline") == seen
        assert time.monotonic() - began_s >= 0.09 * fault.startswith("delay")
    assert cache.get(key) == value


@pytest.mark.parametrize(
    ("rule", "seen", "value"),
    [
        ("INCR#2 drop-request", CLOSED, None),
        ("INCR#2 drop-response", CLOSED, None),
        ("INCR#2 error=OOM", "OutOfMemoryError: Command # 2", None),
        ("INCR#2 delay=10ms", "[1, 2]", "2"),
        ("EXEC drop-request", CLOSED, None),
        ("EXEC drop-response", CLOSED, "2"),
        ("EXEC error", "ExecAbortError: Transaction discarded because of: LOADING", None),
        ("EXEC delay-response=10ms", "[1, 2]", "2"),
    ],
)
def test_a_transaction_stays_atomic(cache: Cache, key: str, rule: str, seen: str, value: str | None) -> None:
    with fault_rule(cache.folder, f"redis:{rule}") as added:
        assert str(cache(f"INCR {key}", f"INCR {key}", mode="transaction")).startswith(seen)
        assert added.hits == 1
    assert cache.get(key) == value


def test_scripts_are_requests_and_their_commands_are_not(cache: Cache, key: str) -> None:
    library = "#!lua name=faults\nredis.register_function('add', function(KEYS) " + INCREMENT + " end)"
    digest, _ = cache(["SCRIPT LOAD", INCREMENT], ["FUNCTION LOAD", library])
    calls = f"EVAL {INCREMENT} 1 {key}", f"EVALSHA {digest} 1 {key}", f"FCALL add 1 {key}"
    with fault_rule(cache.folder, "redis:INCR drop-request"):
        assert cache(*calls) == [1, 2, 3]
    with fault_rule(cache.folder, f"redis:[EF]*:{key} drop-response"):
        assert [cache(each) for each in calls] == [CLOSED] * 3
    with fault_rule(cache.folder, "redis:EVALSHA error=NOSCRIPT"):
        assert cache(calls[1]).startswith("NoScriptError")
    with fault_rule(cache.folder, f"redis:*:{key} error=READONLY"):
        assert cache(calls[2]).startswith("ReadOnlyError")
    assert cache.get(key) == "6"


def test_the_element_of_a_blocking_pop_is_lost(cache: Cache, key: str) -> None:
    with fault_rule(cache.folder, "redis:BLPOP#1 drop-response"):
        assert cache(f"RPUSH {key} a b", f"BLPOP {key} 1", retries=1) == [2, [key, "b"]]


@pytest.mark.parametrize(("scan", "write"), [("hscan", "HSET"), ("sscan", "SADD"), ("zscan", "ZADD")])
def test_a_collection_scan_completes_despite_empty_pages(cache: Cache, key: str, scan: str, write: str) -> None:
    cache([write, key, *(word for number in range(600) for word in (str(number), f"member-{number}"))])
    (whole,) = cache(f"{scan}_iter {key}", mode="method")
    with fault_rule(cache.folder, f"redis:{scan.upper()} partial"):
        ((cursor, page),) = cache(f"{scan} {key}", mode="method")
        assert (0 < cursor < 2**31, len(page)) == (True, 0)
        assert cache(f"{scan}_iter {key}", mode="method") == [whole]
    assert len(whole) >= 600


def test_a_key_scan_completes_despite_empty_pages(cache: Cache, key: str) -> None:
    keys = sorted(f"{key}:{number}" for number in range(30))
    cache(["MSET", *(word for each in keys for word in (each, "1"))])
    with fault_rule(cache.folder, "redis:SCAN partial"):
        ((cursor, page),) = cache("scan", mode="method")
        assert (0 < cursor < 2**31, page) == (True, [])
        assert sorted(cache(f"scan_iter {key}:*", mode="method")[0]) == keys


def test_requests_are_counted_once_through_every_node(cache: Cache, key: str) -> None:
    with fault_rule(cache.folder, "redis:INCR#3 drop-response") as rule:
        assert [cache.client(url, f"INCR {key}") for url in cache.urls() * 2] == [[1], [2], CLOSED, [4], [5], [6]]
        assert rule.hits == 1


def test_sentinels_count_together(cache: Cache) -> None:
    with fault_rule(cache.folder, "redis:SENTINEL|MASTERS#2 drop-request"):
        results = [cache.client(url, "sentinel_masters", mode="method") for url in cache.urls("sentinel")]
        assert [result == CLOSED for result in results] == [False, True, False]


def test_hints(cache: Cache, key: str) -> None:
    with fault_rule(cache.folder, None) as log:
        cache(f"INCR {key}", f"EXPIRE {key} 3", mode="transaction")
        wait_for("EXEC is logged", lambda: log.entries()[-1].operation == "EXEC", WAIT_S)
        (entry,) = (each for each in log.entries() if each.hints and each.hints.worthwhile_kinds)
    assert entry.hints
    assert (entry.operation, entry.hints.is_idempotent, entry.hints.expiry_s) == ("EXEC", False, 3)
    assert entry.hints.role == "claim"
    assert entry.hints.worthwhile_kinds == ["drop-request", "drop-response", "error", "delay", "delay-response"]


def test_requests_are_counted_once_with_delegated_slots(cache: Cache, key: str) -> None:
    urls = cache.urls("cluster")
    keys_by_url: dict[str, str] = {}

    def has_three_masters() -> bool:
        for url in urls:
            replies = cache.client(url, *(f"GET {key}{number}" for number in range(50)), mode="pipeline")
            if None in replies:
                keys_by_url[url] = f"{key}{replies.index(None)}"
        # The primary may have delegated its key's slot after it was asked.
        is_current = all(cache.client(url, f"GET {each}") == [None] for url, each in keys_by_url.items())
        return is_current and len(set(keys_by_url.values())) == 3

    wait_for("each node serves slots", has_three_masters, WAIT_S)
    keys = list(keys_by_url.values())
    with fault_rule(cache.folder, "redis:INCR#5 drop-response") as rule:
        # Each node redirects two of the keys.
        results = [cache.client(url, f"INCR {each}") for each in keys * 2 for url in urls]
        assert [each for each in results if "MovedError" not in each] == [[1], [1], [1], [2], CLOSED, [2]]
        assert len({entry.node for entry in rule.entries() if entry.operation == "INCR" and entry.outcome == "ok"}) == 3
    with fault_rule(cache.folder, "redis:INCR#1 drop-response"):
        assert cache.client(urls[0], f"INCR {keys[0]}", mode="cluster", retries=1) == [4]
    with fault_rule(cache.folder, "redis:INCR#3 drop-response"):  # The primary recalls the slots for these.
        assert [cache(f"INCR {each}") for each in keys] == [[5], [3], CLOSED]
    assert cache.get(keys[2]) == "3"


def test_tls_and_users(tmp_path: Path, client: RedisPy) -> None:
    options = ("--profile", "small", "--secure", "--users")
    with closing(OrreryCluster(tmp_path, services="cache", options=options)) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        url = variables["REDIS_URL"]
        tls = {
            "ssl_ca_certs": variables["REDIS_CA_FILE"],
            "ssl_certfile": variables["REDIS_CERTIFICATE_FILE"],
            "ssl_keyfile": variables["REDIS_KEY_FILE"],
        }
        with fault_rule(tmp_path, "redis:INCR#1 drop-response"):
            anonymous = "rediss://" + url.rpartition("@")[2]
            assert client(anonymous, "INCR a", protocol=2, driver_info=None, **tls).startswith("AuthenticationError")
            assert client(url, "INCR a", retries=1, **tls) == [2]
        with fault_rule(tmp_path, "redis:INCR delay=1h") as rule:
            assert client(url, "INCR a", socket_timeout=0.5, **tls).startswith(TIMED_OUT)
            assert (rule.hits, client(url, "GET a", **tls)) == (1, ["2"])
        wait_for("the delayed write is applied", lambda: client(url, "GET a", **tls) == ["3"], WAIT_S)
        writes = [f"INCR k{number}" for number in range(20)]
        for target, mode, values in [("INCR:k18", "pipeline", ["1", None]), ("EXEC:k19", "transaction", ["2", "1"])]:
            with fault_rule(tmp_path, f"redis:{target} drop-response"):
                assert client(url, *writes, mode=mode, **tls) == CLOSED
            assert client(url, "MGET k18 k19", **tls) == [values]
