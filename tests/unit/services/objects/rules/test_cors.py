import pytest

from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Bucket
from services.objects.rules.cors import SETTING, cors_headers, parse_cors, preflight_response_headers


def rule(*origins: str, method: str = "GET", more: str = "") -> str:
    allowed = "".join(f"<AllowedOrigin>{origin}</AllowedOrigin>" for origin in origins)
    return f"<CORSRule>{allowed}<AllowedMethod>{method}</AllowedMethod>{more}</CORSRule>"


def bucket(*rules: str) -> Bucket:
    document = f"<CORSConfiguration>{''.join(rules)}</CORSConfiguration>".encode()
    return Bucket(name="b", number=1, owner="o", created_ms=0, settings={SETTING: document} if rules else {})


SITES = bucket(rule("*suffix"), rule("start*end"), rule("prefix*"), rule("*.put", method="PUT"))


@pytest.mark.parametrize(
    ("origin", "method", "is_allowed"),
    [
        ("foo.suffix", "GET", True),
        ("foo.bar", "GET", False),
        ("foo.suffix.get", "GET", False),
        ("startend", "GET", True),
        ("start12end", "GET", True),
        ("0start12end", "GET", False),
        ("prefix.suffix", "GET", True),
        ("bla.prefix", "GET", False),
        ("foo.put", "GET", False),
        ("foo.put", "PUT", True),
    ],
)
def test_origin_patterns_select_rule(origin: str, method: str, is_allowed: bool) -> None:
    sent = cors_headers(SITES, method, {"origin": origin})
    assert sent.get("access-control-allow-origin") == (origin if is_allowed else None)
    assert sent.get("access-control-allow-methods") == (method if is_allowed else None)
    asked = {"origin": origin, "access-control-request-method": method}
    if is_allowed:
        assert preflight_response_headers(SITES, asked) == sent
    else:
        with pytest.raises(S3Error) as raised:
            preflight_response_headers(SITES, asked)
        assert raised.value.code is ErrorCode.ACCESS_FORBIDDEN


def test_prefix_and_suffix_of_an_origin_pattern_do_not_overlap() -> None:
    assert not cors_headers(bucket(rule("ab*ba")), "GET", {"origin": "aba"})


def test_wildcard_origin_does_not_allow_credentials() -> None:
    sent = cors_headers(bucket(rule("*")), "GET", {"origin": "http://example.com"})
    assert sent["access-control-allow-origin"] == "*"
    assert "access-control-allow-credentials" not in sent


def test_allowed_headers_are_case_insensitive() -> None:
    more = "<AllowedHeader>X-Amz-*</AllowedHeader><ExposeHeader>ETag</ExposeHeader><MaxAgeSeconds>30</MaxAgeSeconds>"
    page = {"origin": "http://a", "access-control-request-method": "GET"}
    sent = preflight_response_headers(
        bucket(rule("*", more=more)), page | {"access-control-request-headers": "x-amz-date, X-AMZ-meta-a"}
    )
    assert sent["access-control-allow-headers"] == "x-amz-date, x-amz-meta-a"
    assert (sent["access-control-expose-headers"], sent["access-control-max-age"]) == ("ETag", "30")
    with pytest.raises(S3Error):
        preflight_response_headers(
            bucket(rule("*", more=more)), page | {"access-control-request-headers": "x-amz-date, content-type"}
        )


@pytest.mark.parametrize(
    ("where", "headers", "code"),
    [
        (SITES, {}, ErrorCode.BAD_REQUEST),
        (SITES, {"origin": "foo.suffix"}, ErrorCode.BAD_REQUEST),
        (bucket(), {"origin": "a", "access-control-request-method": "GET"}, ErrorCode.ACCESS_FORBIDDEN),
    ],
)
def test_preflight_requires_headers_and_rules(where: Bucket, headers: dict[str, str], code: ErrorCode) -> None:
    with pytest.raises(S3Error) as raised:
        preflight_response_headers(where, headers)
    assert raised.value.code is code


@pytest.mark.parametrize(
    ("rules", "code"),
    [
        ("", ErrorCode.MALFORMED_XML),
        (rule(), ErrorCode.MALFORMED_XML),
        (rule("*", more="<MaxAgeSeconds>soon</MaxAgeSeconds>"), ErrorCode.MALFORMED_XML),
        (rule("*") * 101, ErrorCode.MALFORMED_XML),
        (rule("*a*"), ErrorCode.INVALID_REQUEST),
        (rule("*", method="PATCH"), ErrorCode.INVALID_REQUEST),
    ],
)
def test_invalid_rules_are_rejected(rules: str, code: ErrorCode) -> None:
    with pytest.raises(S3Error) as raised:
        parse_cors(f"<CORSConfiguration>{rules}</CORSConfiguration>".encode())
    assert raised.value.code is code
