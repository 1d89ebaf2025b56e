"""`orrery clock advance` moves the server's time, and a restore moves it back."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from psycopg import errors

from cluster.external.initial_cache import cache_directory
from orrery.explore.job_cluster import JobCluster
from orrery.main import main
from orrery.snapshots.checkpoints import restore_checkpoint, save_checkpoint
from orrery.testing import Cluster
from plugin.local.state import ClusterDirectory
from tests.conformance.clock.apis import Apis

DAY_S = 86_400

pytestmark = pytest.mark.skipif(not shutil.which("cc"), reason="cc is not installed")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A cluster in which only the postgres node stores the offset."""
    parent_dir = str(tmp_path_factory.mktemp("with space"))
    settings = {"postgres.parameters": "autovacuum_naptime=1"}
    with Cluster(["postgres"], settings=settings, parent_dir=parent_dir) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def reset(cluster):
    cluster.reset()


def connect(environment):
    return psycopg.connect(environment["DATABASE_URL"], autocommit=True)


def days_ahead(connection):
    times = connection.execute("SELECT now(), CURRENT_TIMESTAMP, clock_timestamp()").fetchone()
    (days,) = {round((each.timestamp() - time.time()) / DAY_S) for each in times}
    return days


def days_ahead_in_new_connection(environment):
    with connect(environment) as connection:
        return days_ahead(connection)


def check_timeouts(first, second):
    first.execute("SET statement_timeout = 50")
    for statement in ("SELECT pg_sleep(600)", "DO 'BEGIN LOOP PERFORM clock_timestamp(); END LOOP; END'"):
        with pytest.raises(errors.QueryCanceled):
            first.execute(statement)
    first.execute("RESET statement_timeout; SET lock_timeout = 20; SELECT pg_advisory_lock(1), pg_sleep(0.01)")
    second.execute("SET deadlock_timeout = 20; SELECT pg_advisory_lock(2)")
    with pytest.raises(errors.LockNotAvailable):
        first.execute("SELECT pg_advisory_lock(2)")
    first.execute("RESET lock_timeout; SET deadlock_timeout = 20")

    def is_victim(connection, key):
        try:
            connection.execute("SELECT pg_advisory_lock(%s)", [key])
        except errors.DeadlockDetected:
            return True
        finally:
            connection.execute("SELECT pg_advisory_unlock_all()")
        return False

    with ThreadPoolExecutor() as pool:
        assert any(pool.map(is_victim, (first, second), (2, 1)))
    first.execute("CHECKPOINT")


def test_open_connections_follow_both_jumps_and_keep_their_timeouts(cluster, capsys):
    with connect(cluster.env) as first, connect(cluster.env) as second:
        assert days_ahead(first) == 0
        assert main(["clock", "advance", "7d", "--data-dir", cluster.data_dir]) == 0
        assert "did not move" not in capsys.readouterr().out
        assert days_ahead(first) == 7
        check_timeouts(first, second)
        cluster.reset()
        assert days_ahead(first) == 0
        check_timeouts(first, second)


def test_a_restore_ends_a_sleep_that_would_last_for_the_offset(cluster):
    cluster.advance_clock("7d")
    with connect(cluster.env) as sleeper, connect(cluster.env) as observer, ThreadPoolExecutor() as pool:
        sleep = pool.submit(sleeper.execute, "SELECT pg_sleep(30)")
        while not observer.execute("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'").fetchone():
            time.sleep(0.01)
        cluster.reset()
        assert isinstance(sleep.exception(), errors.QueryCanceled)


def test_autovacuum_continues_after_a_restore(cluster):
    def wait_for_autovacuum(connection):
        query = "SELECT pg_stat_get_autoanalyze_count('filled'::regclass)"
        count = connection.execute(query).fetchone()
        with connect(cluster.env) as writer:  # A session reports its statistics when it ends.
            writer.execute("INSERT INTO filled SELECT generate_series(1, 1000)")
        deadline_s = time.monotonic() + 60
        while connection.execute(query).fetchone() == count:
            assert time.monotonic() < deadline_s
            time.sleep(0.05)

    directory = ClusterDirectory(cluster.data_dir)
    with connect(cluster.env) as connection:
        connection.execute("CREATE TABLE filled (number int)")
        save_checkpoint(directory, directory.require_state(), "table", ["postgres"])
        cluster.advance_clock("7d")
        wait_for_autovacuum(connection)
        restore_checkpoint(directory, "table")
        wait_for_autovacuum(connection)


def test_the_offset_lasts_as_long_as_the_data(cluster):
    cluster.advance_clock("1d")
    cluster.reset(keep="postgres")
    assert days_ahead_in_new_connection(cluster.env) == 1
    cluster.kill("postgres-1")
    cluster.start("postgres-1")
    assert days_ahead_in_new_connection(cluster.env) == 1
    cluster.reset()  # The new process has no savepoints, so the server restarts from files.
    assert days_ahead_in_new_connection(cluster.env) == 0
    cluster.advance_clock("2d")
    assert days_ahead_in_new_connection(cluster.env) == 2


def test_a_snapshot_has_the_offset(cluster):
    cluster.advance_clock("1d")
    assert main(["snapshot", "save", "later", "--data-dir", cluster.data_dir]) == 0
    for change in ("SELECT 'rolled back in place'", "CREATE TABLE restored_from_files ()"):
        cluster.advance_clock("1d")
        with connect(cluster.env) as connection:
            connection.execute(change)
        assert main(["snapshot", "restore", "later", "--data-dir", cluster.data_dir]) == 0
        assert days_ahead_in_new_connection(cluster.env) == 1


def test_a_copy_of_the_running_cluster_has_the_offset(cluster):
    directory = ClusterDirectory(cluster.data_dir)
    cluster.advance_clock("1d")
    save_checkpoint(directory, directory.require_state(), "copy", ["postgres"])
    cluster.advance_clock("1d")
    cluster.kill("postgres-1")
    cluster.start("postgres-1")  # Only the copy now has the earlier offset.
    restore_checkpoint(directory, "copy")
    assert days_ahead_in_new_connection(cluster.env) == 1


def test_without_a_compiler_an_advance_names_the_packages(tmp_path, monkeypatch, capfd):
    (tmp_path / "cc").symlink_to(shutil.which("false"))
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    cache = cache_directory("postgres", "clock").parent
    shutil.copytree(cache, tmp_path / "orrery/postgres", ignore=shutil.ignore_patterns("clock"))  # It saves an initdb.
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    with Cluster(["postgres"]) as cluster:
        assert main(["clock", "advance", "1d", "--data-dir", cluster.data_dir]) == 0
        assert "did not move for `now()`: that needs a C compiler" in capfd.readouterr().out
        assert "gcc and libc6-dev" in Apis(cluster.env).clock({"advance": "1d"}).json()["real_time"]["postgres"]
        cluster.advance_clock("1d")
        assert "gcc and libc6-dev" in capfd.readouterr().err
        assert days_ahead_in_new_connection(cluster.env) == 0


def test_the_server_of_an_exploration_keeps_real_time(tmp_path):
    cluster = JobCluster(str(tmp_path))
    try:
        cluster.start({"services": "postgres", "port_base": "auto", "timeout": 60})
        cluster.advance_clock(DAY_S)
        assert days_ahead_in_new_connection(cluster.environment) == 0
    finally:
        cluster.close()
