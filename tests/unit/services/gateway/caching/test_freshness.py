"""Tests individual freshness rules, and properties that hold for any request and response."""

from hypothesis import given
from hypothesis import strategies as st

from net.http.writer import http_date
from services.gateway.caching.freshness import (
    ReuseDecision,
    ReusePolicy,
    compute_reuse_policy,
    decide_reuse,
    may_serve_stale,
)
from services.gateway.caching.request_directives import NO_DIRECTIVES, RequestDirectives, parse_request_directives

NOW_S = 1_800_000_000


def date(offset_s: int) -> bytes:
    return http_date(NOW_S + offset_s).encode()


def policy_for(
    status: int = 200, *, is_authenticated: bool = False, has_cookie: bool = False, **fields: bytes
) -> ReusePolicy | None:
    named = {name.replace("_", "-").encode(): value for name, value in fields.items()}
    return compute_reuse_policy(
        status,
        named,
        is_authenticated=is_authenticated,
        has_cookie=has_cookie,
        wall_s=NOW_S,
        response_delay_s=0,
        stale_s=60,
    )


def required_policy(
    status: int = 200, *, is_authenticated: bool = False, has_cookie: bool = False, **fields: bytes
) -> ReusePolicy:
    policy = policy_for(status, is_authenticated=is_authenticated, has_cookie=has_cookie, **fields)
    assert policy is not None
    return policy


def request_directives(cache_control: bytes) -> RequestDirectives:
    return parse_request_directives([(b"cache-control", cache_control)], is_obeyed=True)


def test_freshness_lifetime_precedence() -> None:
    expires = date(30)
    assert required_policy(cache_control=b"max-age=5, s-maxage=9", expires=expires).fresh_s == 9
    assert required_policy(cache_control=b"max-age=5", expires=expires).fresh_s == 5
    assert required_policy(expires=expires, date=date(10)).fresh_s == 20
    assert required_policy(expires=expires, date=b"?").fresh_s == 30
    assert required_policy(cdn_cache_control=b"max-age=7", cache_control=b"no-store", expires=b"0").fresh_s == 7
    assert required_policy(cdn_cache_control=b"&", cache_control=b"max-age=5").fresh_s == 5


def test_response_without_lifetime_is_not_stored() -> None:
    for directives in (
        b"",
        b"max-age=a",
        b"no-cache",
        b"max-age=0, must-revalidate",
        b"s-maxage=0",
        b"must-revalidate",
    ):
        assert policy_for(cache_control=directives, etag=b'"a"', last_modified=date(-100)) is None
    assert policy_for(expires=b"0", etag=b'"a"') is None


def test_public_response_without_lifetime_is_always_revalidated() -> None:
    assert policy_for(cache_control=b"public") is None  # The response has no validator.
    for directives in (b"public", b"public, no-cache", b"public, max-age=0"):
        stored = required_policy(cache_control=directives, etag=b'"a"', has_cookie=True)
        assert not stored.is_shareable
        assert decide_reuse(stored, 0, NO_DIRECTIVES) is ReuseDecision.VALIDATED
        assert not may_serve_stale(stored, 0)


def test_expires_only_response_is_not_shared_with_cookie_requests() -> None:
    assert required_policy(expires=date(30), vary=b"a").varies == (b"a", b"cookie")
    assert policy_for(expires=date(30), has_cookie=True) is None
    for directives in (b"public", b"s-maxage=9", b"max-age=9"):
        assert required_policy(expires=date(30), cache_control=directives, has_cookie=True).varies == ()


def test_age_is_maximum_of_date_and_age_headers() -> None:
    fresh = b"max-age=100"
    assert required_policy(date=date(-7), age=b"3", cache_control=fresh).age_s == 7
    assert required_policy(date=date(-7), age=b"9, 1", cache_control=fresh).age_s == 9
    assert required_policy(date=date(7), age=b"old", cache_control=fresh).age_s == 0


def test_private_response_is_not_stored() -> None:
    fresh = b"max-age=100"
    assert policy_for(cache_control=fresh + b", private") is None
    assert policy_for(cache_control=fresh, is_authenticated=True) is None
    assert policy_for(cache_control=fresh + b", public", is_authenticated=True) is not None
    assert policy_for(cache_control=fresh, vary=b"a, *") is None
    assert {b"a", b"b", b"set-cookie"} <= required_policy(cache_control=fresh + b', private="A", no-cache="b"').withheld


def test_must_understand_overrides_no_store_for_known_status() -> None:
    both = b"max-age=9, no-store, must-understand"
    assert policy_for(200, cache_control=both) is not None
    assert policy_for(599, cache_control=both) is None


def test_stale_replies() -> None:
    plain = required_policy(cache_control=b"max-age=10")
    assert decide_reuse(plain, 11, NO_DIRECTIVES) is ReuseDecision.VALIDATED
    assert may_serve_stale(plain, 69)
    assert not may_serve_stale(plain, 70)
    named = required_policy(cache_control=b"s-maxage=10, stale-while-revalidate=5, stale-if-error=8")
    assert decide_reuse(named, 14, NO_DIRECTIVES) is ReuseDecision.REFRESHED
    assert decide_reuse(named, 15, NO_DIRECTIVES) is ReuseDecision.VALIDATED
    assert may_serve_stale(named, 17)
    assert not may_serve_stale(named, 18)
    for forbids in (b"must-revalidate", b"proxy-revalidate", b"s-maxage=10", b"no-cache"):
        assert not may_serve_stale(required_policy(cache_control=b"max-age=10, " + forbids, etag=b'"a"'), 10)


def test_request_directives_control_reuse() -> None:
    reply = required_policy(cache_control=b"max-age=10")
    assert decide_reuse(reply, 5, NO_DIRECTIVES) is ReuseDecision.FRESH
    for demand in (b"no-cache", b"max-age=4", b"min-fresh=5", b"max-age=x"):
        assert decide_reuse(reply, 5, request_directives(demand)) is ReuseDecision.VALIDATED
    assert decide_reuse(reply, 15, request_directives(b"max-stale=6")) is ReuseDecision.FRESH
    assert decide_reuse(reply, 15, request_directives(b"max-stale")) is ReuseDecision.FRESH
    assert decide_reuse(reply, 15, request_directives(b"max-stale=4")) is ReuseDecision.VALIDATED
    strict = required_policy(cache_control=b"max-age=10, must-revalidate")
    assert decide_reuse(strict, 15, request_directives(b"max-stale")) is ReuseDecision.VALIDATED


DIRECTIVES = st.sampled_from(
    b"max-age=0|max-age=10|s-maxage=5|public|no-cache|must-revalidate|max-age=x|stale-while-revalidate=9|"
    b'stale-if-error=9|private="a"|x="no-store, private"'.split(b"|")
)
REPLIES = st.fixed_dictionaries(
    {b"cache-control": st.lists(DIRECTIVES).map(b", ".join)},
    optional={
        b"date": st.integers(-99, 99).map(date),
        b"expires": st.integers(-99, 99).map(date) | st.just(b"0"),
        b"last-modified": st.integers(-999, 99).map(date),
        b"etag": st.just(b'"a"'),
        b"age": st.sampled_from([b"0", b"7", b"-1", b"x"]),
        b"vary": st.sampled_from([b"a", b"*"]),
    },
)


@given(REPLIES, st.sampled_from([200, 206, 404, 599]), st.booleans())
def test_reusability_decreases_with_age(fields: dict[bytes, bytes], status: int, is_authenticated: bool) -> None:
    def policy_with(**more: bytes) -> ReusePolicy | None:
        headers = fields | {name.replace("_", "-").encode(): value for name, value in more.items()}
        return compute_reuse_policy(
            status,
            headers,
            is_authenticated=is_authenticated,
            has_cookie=False,
            wall_s=NOW_S,
            response_delay_s=0.5,
            stale_s=60,
        )

    control = fields[b"cache-control"]
    assert policy_with(cache_control=control + b", no-store") is None
    assert policy_with(cache_control=b"private, " + control) is None
    policy = policy_with()
    if policy is None:
        return
    assert policy.age_s >= 0
    assert policy.fresh_s >= 0
    order = [ReuseDecision.FRESH, ReuseDecision.REFRESHED, ReuseDecision.VALIDATED]
    uses = [order.index(decide_reuse(policy, age_s, NO_DIRECTIVES)) for age_s in range(120)]
    assert uses == sorted(uses)
    assert all(use for age_s, use in enumerate(uses) if age_s >= policy.fresh_s)
    stands_in = [may_serve_stale(policy, age_s) for age_s in range(120)]
    assert stands_in == sorted(stands_in, reverse=True)
    if b"must-revalidate" in control:
        assert not any(stands_in[int(policy.fresh_s) + 1 :])
