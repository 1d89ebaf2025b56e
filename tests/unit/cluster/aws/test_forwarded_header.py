"""Tests that only a holder of the cluster key can name a client's address."""

import pytest

from cluster.aws.forwarded_header import ForwardedHeader, Hop

OLD = b"o" * 32
NEW = b"n" * 32
VALUE = ForwardedHeader([OLD]).encode(Hop.ANY_API, "[::1]:80", "/a")


def test_any_cluster_key_verifies_the_header():
    assert ForwardedHeader([NEW, OLD]).decode(VALUE, "/a") == (Hop.ANY_API, "[::1]:80")


@pytest.mark.parametrize(
    ("key", "value", "target"),
    [
        (NEW, VALUE, "/a"),
        (OLD, VALUE, "/b"),
        (OLD, VALUE.replace("::1", "::2"), "/a"),
        (OLD, VALUE.replace("any", "bucket"), "/a"),
        (OLD, "any 10.0.0.1:1 -", "/a"),
        (OLD, "any 10.0.0.1:1 ä", "/a"),
        (OLD, "", "/a"),
    ],
)
def test_a_forged_header_gives_no_address_and_ends_forwarding(key, value, target):
    assert ForwardedHeader([key]).decode(value, target) == (Hop.LAST, "")


def test_no_address_is_trusted_without_keys():
    header = ForwardedHeader()
    assert header.decode(header.encode(Hop.IF_BUCKET, "10.0.0.1:1", "/"), "/") == (Hop.IF_BUCKET, "")
