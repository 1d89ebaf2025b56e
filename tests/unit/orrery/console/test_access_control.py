"""Cross-origin pages can neither read from the console nor trigger actions."""

import pytest

from net.http import Headers, HttpError, Request
from orrery.console.access_control import KEY_HEADER, AccessControl

HOST = "127.0.0.1:23980"


def request(path: str = "/api/picture", **headers: str) -> Request:
    fields = {"host": HOST} | {name.replace("_", "-"): value for name, value in headers.items()}
    return Request("GET", path, Headers(list(fields.items())), b"", "1.1")


def rejection_status(access: AccessControl, asked: Request) -> int:
    with pytest.raises(HttpError) as error:
        access.require_same_origin(asked)
    return error.value.status


OPEN = AccessControl("secret", is_open=True)


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"host": "localhost:23980"},
        {"host": "[::1]:23980"},
        {"origin": f"http://{HOST}", "sec_fetch_site": "same-origin"},
        {"sec_fetch_site": "none"},
    ],
)
def test_same_origin_and_non_browser_requests_are_allowed(headers: dict[str, str]) -> None:
    OPEN.require_same_origin(request(**headers))
    OPEN.require_read_access(request(**headers))


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"host": "evil.example.com:23980"}, 421),
        ({"host": "evil.example.com:23980", "origin": "http://evil.example.com:23980"}, 421),
        ({"host": ""}, 421),
        ({"origin": "https://evil.example.com"}, 403),
        ({"origin": "null"}, 403),
        ({"origin": "http://127.0.0.1:23990"}, 403),  # Another local port may serve untrusted content.
        ({"sec_fetch_site": "cross-site"}, 403),
        ({"sec_fetch_site": "same-site"}, 403),
        ({"sec_fetch_site": "cross-site", "sec_fetch_mode": "navigate"}, 403),
    ],
)
def test_cross_origin_requests_are_rejected(headers: dict[str, str], status: int) -> None:
    assert rejection_status(OPEN, request(**headers)) == status


def test_cross_site_navigation_to_index_is_allowed() -> None:
    OPEN.require_same_origin(request("/", sec_fetch_site="cross-site", sec_fetch_mode="navigate"))


def test_actions_and_restricted_reads_require_key() -> None:
    closed = AccessControl("secret", is_open=False)
    keyed = {KEY_HEADER.replace("-", "_"): "secret"}
    OPEN.require_operator_key(request(**keyed))
    closed.require_read_access(request(**keyed))
    for check, headers in (
        (OPEN.require_operator_key, {}),
        (OPEN.require_operator_key, {KEY_HEADER: "Secret"}),
        (OPEN.require_operator_key, {KEY_HEADER: "\xff"}),
        (closed.require_read_access, {}),
        (AccessControl("", is_open=False).require_read_access, {}),
    ):
        with pytest.raises(HttpError) as error:
            check(request(**headers))
        assert error.value.status == 401
