"""Endpoint selection in a pool that connects eagerly to all endpoints. `test_servers.py` covers the gateway's pool,
which connects on demand, and time-dependent behavior.
"""

from dataclasses import dataclass

from hypothesis import given
from hypothesis import strategies as st

from net.resilience import (
    Endpoint,
    EndpointConnectivity,
    EndpointHealth,
    EndpointPool,
    EndpointSet,
    HealthCheckState,
    OutlierOptions,
    PooledEndpoint,
    RingHash,
    RoundRobin,
)
from runtime.real import SystemRandomness

WELL = EndpointHealth.HEALTHY
ILL = EndpointHealth.UNHEALTHY
READY = EndpointConnectivity.READY
NEW = EndpointConnectivity.NEW
LOST = EndpointConnectivity.LOST
AWAY = EndpointConnectivity.AWAY


@dataclass(frozen=True)
class Member:
    name: str
    health: EndpointHealth = WELL
    reach: EndpointConnectivity = READY
    ejected: bool = False
    weight: int = 1


def pool_of(*members: Member, keeps_keys: bool = False, panic_share: float = 0.5) -> EndpointPool[PooledEndpoint]:
    balancer = (RingHash[PooledEndpoint] if keeps_keys else RoundRobin[PooledEndpoint])(SystemRandomness())
    pool = EndpointPool(PooledEndpoint, balancer, OutlierOptions(), 0.0, panic_share=panic_share)
    pool.replace_endpoints(
        EndpointSet(tuple(Endpoint(each.name, each.weight, health=each.health) for each in members)), 0.0
    )
    for each in members:
        pool.targets[each.name].connectivity = each.reach
        pool.targets[each.name].record.ejected_until_s = 9.0 if each.ejected else None
    pool.recompute_usable(0.0)
    return pool


def usable_summary(*members: Member, keeps_keys: bool = False, panic_share: float = 0.5) -> str:
    pool = pool_of(*members, keeps_keys=keeps_keys, panic_share=panic_share)
    names = "".join(target.address for target in pool if target.is_usable)
    assert {target.address for _ in range(20) if (target := pool.balancer.pick(None, (), 0))} <= set(names)
    return names + "?" * pool.is_pending + "!" * pool.is_panicking


def test_unhealthy_ejected_and_zero_weight_endpoints_are_skipped() -> None:
    assert usable_summary(Member("a"), Member("b", ILL), Member("c")) == "ac"
    assert usable_summary(Member("a"), Member("b", ejected=True), Member("c", EndpointHealth.UNKNOWN)) == "ac"
    assert usable_summary(Member("a", weight=0), Member("b")) == "b"
    assert usable_summary(Member("a", weight=0)) == "a"


def test_panic_mode_starts_only_below_threshold() -> None:
    half = Member("a"), Member("b"), Member("c", ILL), Member("d", ejected=True)
    assert usable_summary(*half) == "ab"
    assert usable_summary(*half, Member("e", ILL)) == "abcde!"
    assert usable_summary(*half, Member("e", ILL), panic_share=0.0) == "ab"
    assert usable_summary(Member("a", ILL)) == "a!"


def test_connecting_endpoints_are_usable_only_with_key_affinity() -> None:
    mixed = Member("a"), Member("b", reach=NEW), Member("c", reach=LOST), Member("d", reach=AWAY)
    assert usable_summary(*mixed) == "a"
    assert usable_summary(*mixed, keeps_keys=True) == "ab"


def test_pool_is_pending_while_endpoints_connect() -> None:
    assert usable_summary(Member("a", reach=NEW), Member("b", reach=AWAY)) == "?"
    assert usable_summary(Member("a", reach=LOST), keeps_keys=True) == "?"
    assert usable_summary(Member("a", reach=AWAY)) == ""
    assert usable_summary() == ""


def test_unhealthy_endpoint_is_used_as_last_resort() -> None:
    assert usable_summary(Member("a", reach=AWAY), Member("b", ejected=True)) == "b"
    assert usable_summary(Member("a", reach=AWAY), Member("b", ILL), Member("c", reach=AWAY)) == "b"


@given(
    st.lists(
        st.builds(
            Member,
            st.sampled_from("abcdef"),
            st.sampled_from(EndpointHealth),
            st.sampled_from(EndpointConnectivity),
            st.booleans(),
            st.integers(0, 2),
        ),
        max_size=8,
        unique_by=lambda member: member.name,
    ),
    st.booleans(),
)
def test_connected_endpoint_implies_usable_target(members: list[Member], keeps_keys: bool) -> None:
    pool = pool_of(*members, keeps_keys=keeps_keys)
    usable = [target for target in pool if target.is_usable]
    assert not (usable and pool.is_pending)
    if any(target.connectivity is READY for target in pool) and not pool.is_pending:
        assert usable
    assert all(target.connectivity in (READY, NEW) for target in usable)


def test_consecutive_checks_change_health_state() -> None:
    health = HealthCheckState(failures=3, successes=2)
    checks = "--+---+-++-"
    states = ""
    for check in checks:
        health.record_check(is_good=check == "+")
        states += "w" if health.is_healthy else "i"
    assert states == "wwwwwiiiiww"


def test_health_change_is_reported_once() -> None:
    health = HealthCheckState(failures=1, successes=1)
    assert [health.record_check(is_good=good) for good in (True, False, False, True)] == [False, True, False, True]
