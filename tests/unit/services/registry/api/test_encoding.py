"""Tests that responses assembled from pre-encoded parts equal the messages that protobuf would serialize."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from services.registry import limits
from services.registry.api import encoding
from services.registry.api.encoding import InstanceFilter, ResponseEncoder
from services.registry.api.messages import (
    checks_from_message,
    endpoint_to_message,
    instance_from_message,
    instance_to_message,
)
from services.registry.domain import CheckDefinition, CheckKind, CheckState, Health, Instance, RegistryNode, Weights
from services.registry.interface import CatalogueStaleness, Endpoint, HealthCheck, ResponseTooLarge
from structures.varint import encode_varint

FRESH = CatalogueStaleness(False, 0)
STALE = CatalogueStaleness(True, 7000)


def endpoint(number: int, health: Health = Health.PASSING, tags: tuple[str, ...] = ("v1",)) -> Endpoint:
    definition = CheckDefinition(f"c{number}", "c", CheckKind.TTL, instance_id=f"i{number}", ttl_ms=1000)
    check = HealthCheck("n1", definition, CheckState(health, "said"), "web", number + 5)
    instance = Instance("n1", f"i{number}", "web", port=80, tags=tags, metadata={"k": "v"})
    return Endpoint(instance, RegistryNode("n1", "10.0.0.1"), (check,), health, number + 5)


@given(st.integers(0, 2**63 - 1))
def test_varint_matches_protobuf(number: int) -> None:
    assert pb.Freshness.FromString(b"\x08" + encode_varint(number)).index == number


def test_encoded_list_matches_protobuf() -> None:
    encoder = ResponseEncoder()
    endpoints = (endpoint(1), endpoint(2, Health.WARNING), endpoint(3, tags=("v1", "v2")))
    for asked, chosen in (
        (InstanceFilter.normalized("web", (), passing_only=False), endpoints),
        (InstanceFilter.normalized("web", (), passing_only=True), (endpoints[0], endpoints[2])),
        (InstanceFilter.normalized("web", ("v2", "v1", "v2"), passing_only=False), (endpoints[2],)),
        (InstanceFilter.normalized("web", ("v3",), passing_only=False), ()),
    ):
        for _ in range(2):
            answer = pb.ListInstancesResponse.FromString(encoder.encode_list(asked, endpoints, 9, STALE))
            assert answer == pb.ListInstancesResponse(
                endpoints=map(endpoint_to_message, chosen), freshness=pb.Freshness(index=9, stale=True, stale_ms=7000)
            )


def test_only_changed_endpoints_are_reencoded() -> None:
    encoder = ResponseEncoder()
    first = endpoint(1)
    second = endpoint(2)
    kept = encoder.encode_endpoint(first)
    assert encoder.encode_endpoint(first) is kept
    assert encoder.encode_endpoint(endpoint(1)) is not kept
    encoder.encode_endpoint(second)
    encoder.evict_endpoint("n1", "i2")
    encoder.clear()
    assert encoder.encode_endpoint(second) == encoder.encode_endpoint(endpoint(2))


def test_list_cache_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    endpoints = (endpoint(1),)
    monkeypatch.setattr(encoding, "LISTS_BYTES_MAX", 5 * encoding.LIST_BYTES_MIN)
    encoder = ResponseEncoder()
    for number in range(50):
        tagged = InstanceFilter.normalized("web", (f"t{number % 2}", "v1"), passing_only=False)
        encoder.encode_list(tagged, (endpoint(number),), 1, FRESH)
        encoder.encode_list(InstanceFilter.normalized(f"s{number}", (), passing_only=False), endpoints, 1, FRESH)
    assert 3 <= len(encoder.lists) <= 5


def test_large_snapshot_is_split_into_parts() -> None:
    encoder = ResponseEncoder()
    endpoints = [endpoint(number) for number in range(6000)]
    parts = [pb.WatchResponse.FromString(part) for part in encoder.encode_snapshot(endpoints, 9, FRESH)]
    assert len(parts) > 1
    assert [part.is_snapshot for part in parts] == [True] + [False] * (len(parts) - 1)
    assert [part.freshness.index for part in parts] == [0] * (len(parts) - 1) + [9]
    assert [one for part in parts for one in part.changed] == list(map(endpoint_to_message, endpoints))
    (empty,) = encoder.encode_snapshot([], 9, FRESH)
    assert pb.WatchResponse.FromString(empty) == pb.WatchResponse(is_snapshot=True, freshness=pb.Freshness(index=9))


def test_delta_lists_changed_and_removed_instances() -> None:
    (part,) = ResponseEncoder().encode_delta([endpoint(1)], [("n1", "i2")], 9, FRESH)
    assert pb.WatchResponse.FromString(part) == pb.WatchResponse(
        changed=[endpoint_to_message(endpoint(1))],
        removed=[pb.WatchResponse.Key(node="n1", id="i2")],
        freshness=pb.Freshness(index=9),
    )


def test_registration_round_trips() -> None:
    message = pb.Instance(
        service="web",
        id="a",
        node="n1",
        address="10.0.0.1",
        port=80,
        tags=["v1"],
        metadata={"k": "v"},
        weights=pb.Weights(passing=3, warning=2),
        checks=[
            pb.CheckDefinition(id="a", name="a", ttl=pb.TtlCheck(ttl_ms=1)),
            pb.CheckDefinition(
                id="b",
                name="b",
                http=pb.HttpCheck(
                    url="http://x/",
                    method="PUT",
                    headers=[pb.Header(name="a", value="b")],
                    body="c",
                    interval_ms=2,
                    timeout_ms=1,
                    skip_tls_verification=True,
                ),
            ),
            pb.CheckDefinition(id="c", name="c", tcp=pb.TcpCheck(address="x:1", interval_ms=2, timeout_ms=1)),
            pb.CheckDefinition(
                id="d", name="d", grpc=pb.GrpcCheck(target="x:1/y", interval_ms=2, timeout_ms=1, use_tls=True)
            ),
        ],
    )
    for check in message.checks:
        check.successes_before_passing = check.failures_before_critical = 2
        check.deregister_critical_after_ms = 9000
        check.initial = pb.WARNING
        check.notes = "n"
    assert instance_to_message(instance_from_message(message), checks_from_message(message.checks)) == message
    assert instance_from_message(pb.Instance(service="web")).weights == Weights(1, 1)


def test_lists_and_cached_endpoints_are_limited_in_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RESPONSE_BYTES_MAX", 10_000)
    monkeypatch.setattr(encoding, "ENDPOINTS_BYTES_MAX", 4000)
    encoder = ResponseEncoder()
    selection = InstanceFilter.normalized("web", (), passing_only=False)
    endpoints = [endpoint(number, tags=("x" * 1000,)) for number in range(20)]
    with pytest.raises(ResponseTooLarge):
        encoder.encode_list(selection, endpoints, 9, FRESH)
    assert len(encoder._endpoints) == 3
    listed = pb.ListInstancesResponse.FromString(encoder.encode_list(selection, endpoints[:5], 9, FRESH))
    assert len(listed.endpoints) == 5
