"""The `[dev]` section, and its guard against foreign web pages."""

import random
from contextlib import suppress

import pytest

from cluster.service.dev_config import DevSection
from cluster.service.web_guard import WebGuard
from net.http import Headers, HttpError, Request
from runtime.config import ConfigError, load
from services.kv.config import KvConfig


def request(**headers: str) -> Request:
    return Request("GET", "/", Headers(list({"host": "127.0.0.1:4566", **headers}.items())), b"", "1.1")


@pytest.mark.parametrize(
    "other",
    [
        'users.kv_peers = ["127.0.0.1:1"]\nmembership.keys_file = "k"',
        'tls = {certificate_file = "c", key_file = "k", ca_file = "a"}',
    ],
)
def test_a_node_rejects_the_mode_with_users_or_tls(other: str) -> None:
    load(KvConfig, other, {})
    with pytest.raises(ConfigError, match="cannot be combined"):
        load(KvConfig, other, {"ORRERY_DEV__ENABLED": "true"})


def test_the_switches_have_no_effect_outside_the_mode() -> None:
    dev = DevSection(allowed_origins=("*",)).in_effect()
    assert not any(
        (dev.any_credentials, dev.immediate_purge, dev.immediate_delivery, dev.consistent_reads, dev.request_log)
    )
    assert dev.web_guard() is None


@pytest.mark.parametrize(
    "origin", ["http://localhost:3000", "http://[::1]:3000", "http://web", "https://shop.test", "http://127.0.0.1:4566"]
)
def test_local_pages_are_not_foreign(origin: str) -> None:
    assert WebGuard((), ()).foreign_origin(request(origin=origin)) is None


@pytest.mark.parametrize(
    "origin",
    [
        "",
        "null",
        "file://",
        "http://[2001:db8::1]",
        "http://10.0.0.7",
        "http://localhost.example",
        "chrome-extension://a",
    ],
)
def test_other_pages_are_foreign(origin: str) -> None:
    assert WebGuard((), ()).foreign_origin(request(origin=origin)) == origin


def test_damaged_headers_raise_only_http_errors() -> None:
    rng = random.Random(1)
    guard = WebGuard(["https://*.app.example"], ["*.app.example"])
    pieces = ["http://", "[", "]", ":", ".", "::1", "localhost", "app.example", "%", "\xff", "127.0.0.1", "@", ""]
    for _ in range(2000):
        host, origin = ("".join(rng.choices(pieces, k=rng.randrange(6))) for _ in range(2))
        with suppress(HttpError):
            guard.check(request(host=host, origin=origin))
            assert guard.foreign_origin(request(host=host, origin=origin)) is None
