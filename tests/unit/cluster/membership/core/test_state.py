"""Tests of the local health counter (Lifeguard, section IV.A) and the broadcast queue's ordering and limits."""

from hypothesis import given
from hypothesis import strategies as st

from cluster.membership.core.state import BroadcastQueue, LocalHealth


def test_local_health_saturates_at_both_bounds() -> None:
    health = LocalHealth(3)
    health.improve()
    assert (health.score, health.multiplier) == (0, 1)
    health.degrade(2)
    health.degrade(2)
    assert (health.score, health.multiplier) == (3, 4)
    health.improve()
    assert health.score == 2


def test_local_health_with_zero_maximum_never_degrades() -> None:
    health = LocalHealth(0)
    health.degrade(5)
    assert health.multiplier == 1


def test_least_transmitted_then_newest_broadcast_goes_first() -> None:
    queue = BroadcastQueue(10)
    queue.put("a", b"a" * 10)
    queue.put("b", b"b" * 10)
    assert queue.take(10, 5) == [b"b" * 10]
    assert queue.take(10, 5) == [b"a" * 10]
    queue.put("c", b"c" * 10)
    assert queue.take(20, 5) == [b"c" * 10, b"a" * 10]


def test_oversized_broadcast_does_not_block_smaller_ones() -> None:
    queue = BroadcastQueue(10)
    queue.put("small", b"s" * 10)
    queue.put("large", b"l" * 100)
    assert queue.take(50, 5) == [b"s" * 10]
    assert queue.take(110, 5) == [b"l" * 100, b"s" * 10]


def test_broadcast_is_dropped_at_retransmit_limit() -> None:
    queue = BroadcastQueue(10)
    queue.put("a", b"a" * 10)
    assert [len(queue.take(100, 3)) for _ in range(5)] == [1, 1, 1, 0, 0]
    assert "a" not in queue
    assert len(queue) == 0


def test_newer_broadcast_replaces_same_name() -> None:
    queue = BroadcastQueue(10)
    queue.put("a", b"old-------")
    queue.take(100, 2)
    queue.put("a", b"new-------")
    assert len(queue) == 1
    assert [queue.take(100, 2) for _ in range(3)] == [[b"new-------"], [b"new-------"], []]


def test_broadcast_can_be_excluded_or_discarded() -> None:
    queue = BroadcastQueue(10)
    queue.put("a", b"a" * 10)
    queue.put("b", b"b" * 10)
    assert queue.take(100, 5, but="b") == [b"a" * 10]
    queue.discard("b")
    queue.discard("unknown")
    assert queue.take(100, 5) == [b"a" * 10]


def test_full_queue_evicts_most_transmitted_broadcast() -> None:
    queue = BroadcastQueue(2)
    assert queue.put("a", b"a" * 10)
    queue.take(10, 5)
    assert queue.put("b", b"b" * 10)
    assert not queue.put("c", b"c" * 10)
    assert "a" not in queue
    assert len(queue) == 2


@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("put"), st.sampled_from("abcdefgh"), st.integers(8, 40)),
            st.tuples(st.just("take"), st.sampled_from("abcdefgh"), st.integers(0, 120)),
            st.tuples(st.just("discard"), st.sampled_from("abcdefgh"), st.just(0)),
        ),
        max_size=60,
    )
)
def test_against_a_model(actions: list[tuple[str, str, int]]) -> None:
    queue = BroadcastQueue(5)
    told = dict[str, tuple[bytes, int]]()
    for action, name, number in actions:
        if action == "put":
            encoded = name.encode() * number
            full = name not in told and len(told) == 5
            assert queue.put(name, encoded) is not full
            if full:
                most = max(times for _, times in told.values())
                gone = [other for other in told if other not in queue]
                assert len(gone) == 1
                assert told.pop(gone[0])[1] == most
            told[name] = (encoded, 0)
        elif action == "discard":
            queue.discard(name)
            told.pop(name, None)
        else:
            pieces = queue.take(number, 4, but=name)
            assert sum(map(len, pieces)) <= number
            counts = []
            for piece in pieces:
                other = chr(piece[0])
                assert other != name
                encoded, times = told[other]
                assert encoded == piece
                counts.append(times)
                told[other] = (encoded, times + 1)
                if times + 1 == 4:
                    del told[other]
            assert counts == sorted(counts)
        assert len(queue) == len(told)
        assert all(other in queue for other in told)
