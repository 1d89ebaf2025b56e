"""The kinds of expiry in kv."""

from concurrent.futures import ThreadPoolExecutor

from tests.conformance.clock.apis import TIMEOUT_S, Apis, encode
from tests.conformance.clock.timeline import AFTER_AN_HOUR, BEFORE_AN_HOUR, HOUR, Ages
from tests.conformance.clusters import wait_for


def lease(apis: Apis, name: str) -> Ages:
    apis.put_with_lease(name, HOUR)
    yield BEFORE_AN_HOUR
    assert apis.has_key(name)
    yield AFTER_AN_HOUR
    assert not apis.has_key(name)


def renewed_lease(apis: Apis, name: str) -> Ages:
    lease_id = apis.put_with_lease(name, HOUR)
    yield BEFORE_AN_HOUR
    assert 0 < int(apis.etcd("lease/timetolive", ID=lease_id)["TTL"]) < HOUR / 4
    apis.etcd("lease/keepalive", ID=lease_id)
    yield AFTER_AN_HOUR
    assert apis.has_key(name)
    yield BEFORE_AN_HOUR + AFTER_AN_HOUR
    assert not apis.has_key(name)


def election(apis: Apis, name: str) -> Ages:
    def campaign(value: str) -> None:
        lease_id = apis.etcd("lease/grant", TTL=HOUR)["ID"]
        apis.etcd("election/campaign", name=encode(name), lease=lease_id, value=encode(value))

    def leader() -> str:
        return str(apis.etcd("election/leader", name=encode(name))["kv"]["value"])

    def both_campaign() -> bool:
        candidates = apis.etcd("kv/range", key=encode(f"{name}/"), range_end=encode(f"{name}0"))
        return bool(candidates["count"] == "2")

    campaign("first")
    yield BEFORE_AN_HOUR
    with ThreadPoolExecutor(1) as pool:
        second = pool.submit(campaign, "second")
        wait_for("both campaign", both_campaign, TIMEOUT_S)
        assert leader() == encode("first")
        yield AFTER_AN_HOUR
        assert leader() == encode("second")
        second.result(TIMEOUT_S)
