"""Data moves between real servers and a cluster with `orrery cache import` and `redis-cli --rdb`."""

import json
import signal
import subprocess
import threading
from pathlib import Path

import pytest

from tests.conformance.cache.servers import BINARIES, Connection, contents, server
from tests.conformance.clusters import ORRERY, OrreryCluster, wait_for
from tests.unit.services.cache import sample_data
from tests.unit.services.cache.sample_data import FAR_MS, fill

FILE = Path(sample_data.__file__).with_name("rdb_files") / "redis-8.8.rdb"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = OrreryCluster(tmp_path_factory.mktemp("cache"), services="cache")
    yield cluster
    cluster.close()


def connect(cluster):
    """Connects to a replica, which proxies the connection."""
    row = cluster.wait_for_role("cache", "follower")
    return Connection(int(row["endpoints"]["redis"].rpartition(":")[2]))


@pytest.fixture
def cache(cluster):
    connection = connect(cluster)
    with connection.socket:
        assert connection("FLUSHALL") == connection("FUNCTION", "FLUSH") == b"OK"
        yield connection


def import_command(cache, source, *options):
    return [ORRERY, "cache", "import", source, "--to", f"redis://127.0.0.1:{cache.port}", *options]


def run_import(cache, source, *options):
    return subprocess.run(import_command(cache, source, *options), capture_output=True, text=True, check=False)


@pytest.mark.parametrize("name", BINARIES)
def test_a_server_loads_the_exported_file(cache, tmp_path, name):
    if not BINARIES[name] or not Path(BINARIES[name]).exists():
        pytest.skip(f"needs {name}")
    fill(cache, field_expiration=name == "redis-8")
    if name == "redis-7":
        cache("DEL", "boundary-stream")  # Redis 7 and 8 disagree about its encoding.
    cache("SET", "large", bytes(3 << 20))
    cli = Path(BINARIES[name]).with_name("redis-cli")
    subprocess.run([cli, "-p", str(cache.port), "--rdb", tmp_path / "dump.rdb"], check=True, timeout=60)
    with server(name, tmp_path, "--sanitize-dump-payload", "yes") as other:
        assert contents(other) == contents(cache)
        assert other("FCALL", "one", 0) == 1


def test_import_requires_intact_file_and_flush_or_merge(cache, tmp_path):
    cache("SET", "existing", 1)
    damaged = tmp_path / "damaged.rdb"
    damaged.write_bytes(FILE.read_bytes().replace(b"hello", b"hallo"))
    for arguments, message in (((FILE,), "has 1 keys; use --flush"), ((damaged, "--flush"), "the checksum is wrong")):
        done = run_import(cache, *arguments)
        assert (done.returncode, message in done.stderr, cache("KEYS", "*")) == (1, True, [b"existing"]), done.stderr
    done = run_import(cache, FILE, "--merge", "--json")
    assert json.loads(done.stdout)["keys"] == len(contents(cache)) - 1, done.stderr
    assert cache("HPEXPIRETIME", "large-expiring", "FIELDS", 2, "first", "persistent") == [FAR_MS, -1]
    assert (run_import(cache, FILE, "--flush").returncode, cache("EXISTS", "existing")) == (0, 0)


def test_the_default_target_is_the_cluster_in_the_data_directory(cluster, cache, monkeypatch):
    monkeypatch.delenv("REDIS_URL", raising=False)
    assert "Imported" in cluster.command("cache", "import", str(FILE))
    assert cache("GET", "text") == b"hello"


def write_until(stop, port, *, is_newer):
    source = Connection(port)
    number = 0
    with source.socket:
        while not stop.wait(0.01):
            number += 1
            source("SELECT", number % 3)
            source("INCR", "counter")
            source("SET", f"short{number % 7}", number, "PX", 20)
            source("EVAL", "redis.call('rpush', 'jobs', ARGV[1]); redis.call('expire', 'jobs', 1000)", 0, number)
            source("SADD", "drawn", number, -number)
            source("SPOP", "drawn")
            source("XADD", "events", "MAXLEN", "~", 20, "LIMIT", 500, "*", "limit", number)
            source("XGROUP", "CREATE", "events", "g", 0)
            source("XREADGROUP", "GROUP", "g", "c", "STREAMS", "events", ">")
            source("PUBLISH", "channel", "message")
            if is_newer:
                source("HSETEX", "fields", "EX", 1000, "FIELDS", 1, number % 5, number)
                source("HINCRBYFLOAT", "fields", number % 5, 0.5)
                source("HSETEX", "fields", "PX", 20, "FIELDS", 1, "short", number)
                source("HGETEX", "fields", "PERSIST", "FIELDS", 1, number % 3)


@pytest.mark.parametrize(("name", "diskless"), [("redis-7", "no"), ("redis-8", "yes"), ("valkey", "yes")])
def test_a_live_migration_loses_no_write(cache, tmp_path, name, diskless):
    with server(name, tmp_path, "--repl-diskless-sync", diskless) as source:
        fill(source, field_expiration=name != "redis-7")
        source("ACL", "SETUSER", "copier", "on", ">p@ss", "+psync", "+replconf", "+info")
        stop = threading.Event()
        writer = threading.Thread(target=write_until, args=(stop, source.port), kwargs={"is_newer": name != "redis-7"})
        writer.start()
        command = import_command(cache, f"redis://copier:p%40ss@127.0.0.1:{source.port}")
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert any(line.startswith("In sync") for line in process.stdout)
                source("SET", "awaited", 1)
                assert (source("WAIT", 1, 30_000), cache("GET", "awaited")) == (1, b"1")
                process.send_signal(signal.SIGINT)
                assert any(line.startswith("Cutting over") for line in process.stdout)
                source("SET", "after the signal", 1)
                stop.set()
                assert "Cut-over complete" in process.stdout.read()
                assert process.wait() == 0
            finally:
                stop.set()
                writer.join()
                process.kill()
        assert contents(cache) == contents(source)


def test_a_write_that_the_cache_rejects_fails_the_migration(cache, tmp_path):
    with server("redis-7", tmp_path, "--databases", "32") as source:
        command = import_command(cache, f"redis://127.0.0.1:{source.port}")
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            assert any(line.startswith("In sync") for line in process.stdout)
            source("SELECT", 20)
            source("SET", "misplaced", 1)
            errors = process.communicate(timeout=60)[1]
    assert (process.returncode, "rejected 'SELECT 20'" in errors, "incomplete" in errors) == (1, True, True), errors
    assert cache("DBSIZE") == 0


def test_field_expiration_survives_kill_of_all_nodes(cluster, cache):
    cache("HSETEX", "h", "PXAT", FAR_MS, "FIELDS", 1, "late", 1)
    cache("HSETEX", "h", "PX", 1, "FIELDS", 1, "early", 1)
    cache("HSETEX", "short-lived", "PX", 2000, "FIELDS", 1, "f", 1)
    nodes = [row["node"] for row in cluster.status() if row["service"] == "cache"]
    cluster.command("kill", *nodes)
    cluster.command("start", *nodes)
    again = connect(cluster)
    with again.socket:
        assert again("HPEXPIRETIME", "h", "FIELDS", 2, "late", "early") == [FAR_MS, -2]
        wait_for("active expiry", lambda: again("DBSIZE") == 1, 60)


@pytest.mark.parametrize(("limit", "code"), [("2kb", 1), ("100mb", 0)])
def test_import_fails_if_the_cache_evicts_keys(cache, limit, code):
    assert cache("CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", "allkeys-lru") == b"OK"
    try:
        done = run_import(cache, FILE)
    finally:
        cache("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")
    assert (done.returncode, "exceeds its maxmemory" in done.stderr) == (code, bool(code)), done.stderr
