"""The kinds of expiry in the cache."""

from tests.conformance.clock.apis import Apis
from tests.conformance.clock.timeline import AFTER_AN_HOUR, BEFORE_AN_HOUR, HOUR, Ages


def key(apis: Apis, name: str) -> Ages:
    apis.redis("SET", name, 1, "EX", HOUR)
    yield BEFORE_AN_HOUR
    assert 0 < apis.redis("TTL", name) <= HOUR - BEFORE_AN_HOUR
    yield AFTER_AN_HOUR
    assert apis.redis("GET", name) is None


def hash_field(apis: Apis, name: str) -> Ages:
    apis.redis("HSET", name, "short", 1, "lasting", 2)
    apis.redis("HEXPIRE", name, HOUR, "FIELDS", 1, "short")
    yield BEFORE_AN_HOUR
    assert apis.redis("HLEN", name) == 2
    yield AFTER_AN_HOUR
    assert apis.redis("HKEYS", name) == ["lasting"]


def idle_stream_entry(apis: Apis, name: str) -> Ages:
    apis.redis("XGROUP", "CREATE", name, "workers", "0", "MKSTREAM")
    apis.redis("XADD", name, "*", "job", 1)
    apis.redis("XREADGROUP", "GROUP", "workers", "dead", "STREAMS", name, ">")
    claim = ("XAUTOCLAIM", name, "workers", "alive", HOUR * 1000, "0")
    yield BEFORE_AN_HOUR
    assert apis.redis(*claim)[1] == []
    yield AFTER_AN_HOUR
    assert len(apis.redis(*claim)[1]) == 1


def stream_id(apis: Apis, name: str) -> Ages:
    def add_entry_ms() -> int:
        entry_id = apis.redis("XADD", name, "*", "job", 1)
        return int(entry_id.partition("-")[0])

    deadline_ms = add_entry_ms() + HOUR * 1000
    yield BEFORE_AN_HOUR
    assert add_entry_ms() < deadline_ms
    yield AFTER_AN_HOUR
    assert add_entry_ms() > deadline_ms


def time(apis: Apis, _: str) -> Ages:
    def read_s() -> int:
        return int(apis.redis("TIME")[0])

    deadline_s = read_s() + HOUR
    yield BEFORE_AN_HOUR
    assert read_s() < deadline_s
    yield AFTER_AN_HOUR
    assert read_s() > deadline_s
