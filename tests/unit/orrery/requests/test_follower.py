"""Tests that `--follow` prints each new entry once, whatever happens to the nodes."""

from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from threading import Event

import pytest

from cluster.pipeline.request_pattern import RequestPattern
from orrery.requests import follower as follower_module
from orrery.requests.cluster_log import ClusterLog
from orrery.requests.follower import POLLS_PER_PROBE, Follower
from orrery.requests.printer import EntryPrinter


@pytest.fixture
def follow(kv, cache, monkeypatch):
    """Returns a function that starts a follower, each of whose polls waits for all nodes."""
    monkeypatch.setattr(follower_module, "POLL_S", 60.0)
    with ThreadPoolExecutor() as pool:

        def start(pattern="", lines=0):
            patterns = [RequestPattern.parse(pattern)]
            cluster = ClusterLog(lambda: [kv.new_reader(), cache.new_reader()], patterns, pool)
            cluster.open()
            follower = Follower(cluster, EntryPrinter(patterns))
            follower.start(lines)
            return follower

        yield start


def printed(capsys):
    """Returns the resources of the printed entries, and the warnings."""
    out, err = capsys.readouterr()
    return [line.split()[-1] for line in out.splitlines()], [line for line in err.splitlines() if "warning" in line]


@pytest.mark.parametrize(("lines", "earlier"), [(0, []), (1, ["old-2"]), (5, ["old-1", "old-2"])])
def test_entries_are_merged_in_time_order(kv, cache, follow, capsys, lines, earlier):
    kv.log("old-1")
    cache.log("old-2")
    follower = follow(lines=lines)
    for number in range(10):
        (kv, cache)[number % 2].log(str(number))
    follower.poll()
    follower.poll()
    assert printed(capsys) == ([*earlier, *"0123456789"], [])


def test_entries_wait_for_the_earlier_ones_of_a_slow_node(kv, cache, follow, capsys, monkeypatch):
    monkeypatch.setattr(follower_module, "HOLD_S_MAX", 60.0)
    follower = follow()
    answers = Event()
    read = follower._read_if_selected
    follower._read_if_selected = lambda node: (node.name != kv.name or answers.wait(60)) and read(node)
    kv.log("first")
    cache.log("second")
    with monkeypatch.context() as patch:
        patch.setattr(follower_module, "wait", lambda reads, timeout: wait(reads, return_when=FIRST_COMPLETED))
        follower.poll()
    answers.set()
    follower.poll()
    follower.poll()
    assert printed(capsys) == (["first", "second"], [])


def test_stopping_returns_the_last_entries_and_ends_the_leases(kv, cache, follow):
    follower = follow("etcd")
    assert (len(kv.leases), len(cache.leases)) == (1, 0)
    kv.log("held", age_s=-60)
    follower.poll()
    kv.log("unread")
    assert [each.resources for each in follower.stop()] == [["held"], ["unread"]]
    assert not kv.leases


@pytest.mark.parametrize("count", [1, 5])
def test_a_restarted_node_is_read_from_its_first_entry(kv, follow, capsys, count):
    follower = follow()
    for name in "abc":
        kv.log(name)
    follower.poll()
    kv.restart()
    for number in range(count):
        kv.log(str(number))
    follower.poll()
    resources, (warning,) = printed(capsys)
    assert resources == [*"abc", *map(str, range(count))]
    assert "kv-1 records from now on" in warning


def test_overwritten_entries_are_counted(kv, follow, capsys):
    follower = follow()
    for name in "abcd":
        kv.log(name)
    kv.overwritten = 3
    follower.poll()
    resources, (warning,) = printed(capsys)
    assert resources == ["d"]
    assert "kv-1 overwrote 3 requests" in warning


@pytest.mark.slow
def test_a_paused_node_does_not_delay_the_others(kv, cache, follow, capsys, monkeypatch):
    monkeypatch.setattr("orrery.requests.node_log.TIMEOUT_S", 60.0)
    monkeypatch.setattr(follower_module, "POLL_S", 0.01)
    follower = follow()
    kv.is_running.clear()
    kv.log("late")
    cache.log("prompt")
    while not (resources := printed(capsys)[0]):
        follower.poll()
    kv.is_running.set()
    assert resources == ["prompt"]
    assert [each.resources for each in follower.stop()] == [["late"]]


def test_a_node_that_was_down_at_the_start_contributes_only_new_entries(kv, follow, capsys):
    kv.log("old", age_s=60)
    kv.status = 503
    follower = follow("etcd")
    follower.poll()
    _, (missing, unmatched) = printed(capsys)
    assert "the requests of kv-1 are missing" in missing
    assert "no protocol matches 'etcd'" in unmatched
    kv.status = 200
    kv.log("new")
    follower.poll()
    assert printed(capsys)[0] == ["new"]


def test_a_late_node_of_another_protocol_does_not_record(cache, follow):
    cache.status = 503
    follower = follow("etcd")
    cache.status = 200
    follower.poll()
    assert not cache.leases


def test_a_node_that_was_starting_records_once_it_has_the_protocol(kv, cache, follow):
    cache.operations = {"health": []}
    follower = follow("etcd")
    cache.operations = kv.operations
    for _ in range(POLLS_PER_PROBE):
        follower.poll()
    assert cache.leases


def test_a_cluster_with_a_new_key_is_followed(kv, follow, capsys):
    follower = follow()
    kv.restart()
    kv.token = "other"
    kv.log("new")
    follower.poll()
    assert printed(capsys)[0] == ["new"]


def test_an_undecodable_entry_is_skipped_with_a_warning(kv, follow, capsys):
    follower = follow()
    kv.log("a", age_s=10, outcome="an outcome of a newer release")
    kv.log("b", age_s=10)
    follower.poll()
    follower.poll()
    resources, warnings = printed(capsys)
    assert resources == ["b"]
    assert ["kv-1: skipped 1 of its entries" in each for each in warnings] == [True]
