"""Requests that botocore signs, and the errors of wrong or malformed ones."""

import random
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, cast

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from msgspec.structs import replace

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.config import AwsSection
from cluster.aws.protocols import AwsError, find_query_action, parse_query_request
from cluster.pipeline.http_api import HttpRequest
from cluster.service.dev_config import STRICT, DevSection
from net.http import Headers, Request
from runtime.clock_offset import ClockOffset
from runtime.real import SystemClock
from tests.unit.cluster.pipeline.standalone import new_pipeline

PROCESS = SimpleNamespace(
    runtime=SimpleNamespace(clock=SystemClock()), clock_offset=ClockOffset(), tls=None, users=None, dev=STRICT
)
AUTHENTICATOR = AwsAuthenticator(cast(Any, PROCESS), AwsSection(root_secret_key="secret"))


def user_of(http: Request, authenticator: AwsAuthenticator = AUTHENTICATOR) -> str:
    request = HttpRequest(new_pipeline().protocol("test").operation("Action"), http)
    authenticator.authenticate(request)
    return request.user


def signed(target: str, body: bytes = b"", key: str = "orrery", service: str = "sqs") -> Request:
    request = AWSRequest("POST", f"http://localhost:1{target}", data=body)
    SigV4Auth(Credentials(key, "secret"), service, "us-east-1").add_auth(request)
    headers = [("host", "localhost:1"), *((name.lower(), value) for name, value in request.headers.items())]
    return Request("POST", target, Headers(headers), body, "1.1")


@pytest.mark.parametrize("target", ["/", "/tags/arn%3Aaws%2Fa?Keys=b&Keys=a&Keys-1=%20&empty="])
def test_signature_covers_path_query_and_body(target: str) -> None:
    request = signed(target, b"{}")
    assert user_of(request) == "root"
    for changed in replace(request, body=b"[]"), replace(request, target=f"{target}x"):
        with pytest.raises(AwsError, match="does not match"):
            user_of(changed)


@pytest.mark.parametrize("host", ["localhost", "[::1]"])
def test_a_signature_can_omit_the_port_but_not_name_another_host(host: str) -> None:
    request = AWSRequest("POST", f"http://{host}/")
    SigV4Auth(Credentials("orrery", "secret"), "dynamodb", "us-east-1").add_auth(request)
    headers = [(name.lower(), value) for name, value in request.headers.items()]
    assert user_of(Request("POST", "/", Headers([("host", f"{host}:8000"), *headers]), b"", "1.1")) == "root"
    with pytest.raises(AwsError, match="does not match"):
        user_of(Request("POST", "/", Headers([("host", "other:8000"), *headers]), b"", "1.1"))


def test_unknown_key_and_missing_signature_are_rejected() -> None:
    with pytest.raises(AwsError, match="is invalid"):
        user_of(signed("/", key="other"))
    with pytest.raises(AwsError, match="missing"):
        user_of(replace(signed("/"), headers=Headers()))


@pytest.mark.parametrize(("year", "message"), [(2017, "Signature expired"), (3020, "Signature not yet current")])
def test_the_request_time_is_checked_before_the_credential(year: int, message: str) -> None:
    headers = Headers([("x-amz-date", f"{year}0101T000000Z"), ("authorization", "AWS4-HMAC-SHA256 Credential=a")])
    with pytest.raises(AwsError, match=message) as caught:
        user_of(replace(signed("/"), headers=headers))
    assert caught.value.code == "InvalidSignatureException"


@pytest.mark.parametrize(
    ("secret", "is_dev", "allowed"),
    [("secret", False, True), ("", False, False), ("secret", True, False)],
)
def test_foreign_pages_are_allowed_only_if_they_need_a_secret(secret: str, is_dev: bool, allowed: bool) -> None:
    process = SimpleNamespace(**vars(PROCESS) | {"dev": DevSection(enabled=is_dev).in_effect()})
    authenticator = AwsAuthenticator(cast(Any, process), AwsSection(root_secret_key=secret))
    assert authenticator.allows_any_origin() == allowed


def test_damaged_requests_raise_only_aws_errors() -> None:
    rng = random.Random(1)
    valid = signed("/?a=b", b'{"Action=": 1}')

    def damage(text: str) -> str:
        at = rng.randrange(len(text))
        return text[:at] + rng.choice(["", "%ff", "\xff", ",", "/", "="]) + text[at + rng.randrange(3) :]

    for _ in range(1000):
        headers = Headers([(name, damage(value)) for name, value in valid.headers])
        request = Request(
            "POST", damage(valid.target), headers, damage(valid.body.decode()).encode("latin-1") + b"!", "1.1"
        )
        with pytest.raises(AwsError):
            user_of(request)
        for parse in find_query_action, parse_query_request:
            with suppress(AwsError):
                parse(request)


def signed_json(secret: str = "secret", **headers: str) -> Request:
    request = AWSRequest("POST", "http://localhost:1/", {"x-amz-target": "Service.Action", **headers}, b"{}")
    SigV4Auth(Credentials("orrery", secret), "dynamodb", "us-east-1").add_auth(request)
    fields = [("host", "localhost:1"), *((name.lower(), value) for name, value in request.headers.items())]
    return Request("POST", "/", Headers(fields), b"{}", "1.1")


def test_a_template_accepts_the_usual_request_without_the_general_check(monkeypatch: pytest.MonkeyPatch) -> None:
    assert user_of(signed_json(spaces="a  b")) == "root"
    monkeypatch.delattr(AwsAuthenticator, "_verify")
    assert user_of(signed_json(other="%s")) == "root"


def test_a_cached_template_does_not_accept_a_changed_request(monkeypatch: pytest.MonkeyPatch) -> None:
    valid = signed_json()
    assert user_of(valid) == "root"
    fields = list(valid.headers)
    changes = [[*fields, ("x-amz-target", "Service.Other")]]
    for at, (name, value) in enumerate(fields):
        changes += [[*fields[:at], *new, *fields[at + 1 :]] for new in ([], [(name, value[:-1] + "\xe9")])]
    requests = [replace(valid, headers=Headers(each)) for each in changes]
    requests += replace(valid, body=b"[]"), replace(valid, method="PUT"), replace(valid, target="/a"), signed_json("x")
    for request in requests:
        with pytest.raises(AwsError):
            user_of(request)
    with pytest.raises(AwsError, match="does not match"):
        user_of(valid, AwsAuthenticator(cast(Any, PROCESS), AwsSection(root_secret_key="rotated")))
    later_s = SystemClock().wall_s() + 1000
    monkeypatch.setattr(SystemClock, "wall_s", lambda _: later_s)
    with pytest.raises(AwsError, match="expired"):
        user_of(valid)


@pytest.mark.parametrize(("days", "is_accepted"), [(0, True), (8, True), (4, False), (9, False), (-1, False)])
def test_after_an_advance_signatures_have_the_real_time_or_the_clusters(days: int, is_accepted: bool) -> None:
    class EarlierClock(SystemClock):
        def wall_s(self) -> float:
            return super().wall_s() - days * 86_400

    offset = ClockOffset(is_adjustable=True)
    offset.offset_s = 8 * 86_400
    changed = {"runtime": SimpleNamespace(clock=EarlierClock()), "clock_offset": offset}
    process = SimpleNamespace(**vars(PROCESS) | changed)
    authenticator = AwsAuthenticator(cast(Any, process), AwsSection(root_secret_key="secret"))
    if is_accepted:
        assert user_of(signed("/"), authenticator) == "root"
    else:
        with pytest.raises(AwsError, match="15 minutes"):
            user_of(signed("/"), authenticator)
