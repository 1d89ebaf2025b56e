"""Tests HyperLogLog estimates and the sparse and dense encodings."""

import pytest

from services.cache.algorithms import hyperloglog
from services.cache.protocol.reply import CommandError
from tests.unit.services.cache.client import Client


@pytest.mark.parametrize("count", [1, 100, 4000])
def test_estimate_is_accurate_in_sparse_and_dense_encodings(count: int) -> None:
    sparse = hyperloglog.empty()
    dense = hyperloglog.empty()
    at_once = hyperloglog.empty()
    hyperloglog.make_dense(dense)
    elements = [b"%d" % number for number in range(count)]
    for element in elements:
        for value in (sparse, dense):
            hyperloglog.add(value, [element], sparse_bytes_max=3000)
    assert [hyperloglog.add(at_once, elements, sparse_bytes_max=3000) for _ in range(2)] == [True, False]
    content = hyperloglog.unpack_registers(sparse)
    assert content == hyperloglog.unpack_registers(dense) == hyperloglog.unpack_registers(at_once)
    assert abs(hyperloglog.estimate_cardinality(content) - count) <= count * 0.02
    assert hyperloglog.is_dense(sparse) is hyperloglog.is_dense(at_once) is (count > 1000)


def test_pfmerge_counts_the_union(client: Client) -> None:
    assert [client("PFADD", "a", *"abc"), client("PFADD", "a", *"abc"), client("PFADD", "b", *"cd")] == [1, 0, 1]
    assert (client("PFCOUNT", "a"), client("PFCOUNT", "a", "b", "none")) == (3, 4)
    client("PFMERGE", "all", "a", "b")
    assert client("PFCOUNT", "all") == 4


def test_pfadd_rejects_truncated_registers(client: Client) -> None:
    cut = b"HYLL\x01".ljust(16, b"\0") + b"\x5f\xff"
    client("SET", "a", cut)
    with pytest.raises(CommandError, match="INVALIDOBJ"):
        client("PFADD", "a", *range(20))
    assert client("GET", "a") == cut


def test_corrupt_registers_are_detected(client: Client) -> None:
    client("PFADD", "a", *"abc")
    client("APPEND", "a", "hello")
    with pytest.raises(CommandError, match="INVALIDOBJ"):
        client("PFCOUNT", "a")
    client("SET", "a", "hello")
    with pytest.raises(CommandError, match="WRONGTYPE"):
        client("PFADD", "a", 1)
