"""Tests tokens issued by PyJWT, and forged or tampered variants."""

import hmac
import json

import jwt
import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from hypothesis import given
from hypothesis import strategies as st

from cluster.oidc.key_set import parse_key_set
from cluster.oidc.options import ASYMMETRIC, SYMMETRIC
from cluster.oidc.tokens import BYTES_MAX, BadToken, check_claims, parse_token, verify_signature
from tests.unit.services.gateway.auth.signing import (
    ISSUER,
    NOW_S,
    claims,
    encode,
    issuer,
    private_key,
    public_key_set,
    sign_raw,
    token,
)

ALL = ASYMMETRIC + SYMMETRIC
KEYS = parse_key_set(public_key_set({"a": "ES256", "r": "RS256", "e": "EdDSA"}), ALL)


def accepts(text: bytes) -> bool:
    """Returns whether the token passes all checks."""
    try:
        found = parse_token(text)
        check_claims(found, issuer(), NOW_S)
        return verify_signature(found, KEYS)
    except BadToken:
        return False


@pytest.mark.parametrize("algorithm", [*ASYMMETRIC[:9], "EdDSA"])
def test_pyjwt_tokens_are_verified(algorithm: str) -> None:
    keys = parse_key_set(public_key_set({"k": algorithm}), ALL)
    found = parse_token(token(algorithm, "k"))
    assert verify_signature(found, keys)
    assert found.claims["sub"] == "alice"
    with pytest.raises(BadToken, match="signature is wrong"):
        verify_signature(parse_token(token(algorithm, "k", number=1)), keys)
    assert not verify_signature(parse_token(token(algorithm, "unknown")), keys)


def test_unsigned_tokens_are_rejected() -> None:
    payload = encode(claims())
    _, _, signature = token().rpartition(b".")
    for name in ("none", "None", "NONE", "nOnE", "", None, 0, ["ES256"]):
        for header in ({"alg": name}, {"alg": name, "kid": "a"}, {"alg": name, "kid": None}, {}):
            for sealed in (b"", signature):
                assert not accepts(encode(header) + b"." + payload + b"." + sealed)


def test_algorithm_confusion_is_rejected() -> None:
    """Algorithm confusion: the token is signed with HMAC, using the public key as the secret."""
    for kid, algorithm in (("r", "RS256"), ("a", "ES256"), ("e", "EdDSA")):
        public = private_key(algorithm).public_key()
        pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        der = public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        (jwk,) = (key for key in json.loads(public_key_set({kid: algorithm}))["keys"])
        for secret in (
            pem,
            pem.strip(),
            der,
            json.dumps(jwk).encode(),
            *(str(value).encode() for value in jwk.values()),
        ):
            for name, digest in (("HS256", "sha256"), ("HS512", "sha512"), (algorithm, "sha256")):
                message = encode({"alg": name, "kid": kid}) + b"." + encode(claims())
                assert not accepts(message + b"." + encode(hmac.digest(secret, message, digest)))


def test_keys_embedded_in_token_are_ignored() -> None:
    (jwk,) = json.loads(public_key_set({"x": "ES256"}, number=1))["keys"]
    for kid in ("a", "x", None):
        for more in ({"jwk": jwk}, {"jku": f"{ISSUER}/keys"}, {"x5u": f"{ISSUER}/x"}, {"x5c": ["MIIB"]}):
            headers = more if kid is None else {**more, "kid": kid}
            assert not accepts(jwt.encode(claims(), private_key("ES256", 1), "ES256", headers=headers).encode())


def test_ambiguous_tokens_are_rejected() -> None:
    header = b'{"alg": "ES256", "kid": "a"}'
    payload = json.dumps(claims()).encode()
    assert accepts(sign_raw(header, payload))
    assert not accepts(sign_raw(b'{"alg": "none", "alg": "ES256", "kid": "a"}', payload))
    assert not accepts(sign_raw(header, payload[:-1] + b', "sub": "root"}'))
    assert not accepts(sign_raw(header, payload[:-1] + b', "inner": {"a": 1, "a": 2}}'))
    assert not accepts(sign_raw(header, payload[:-1] + b', "x": Infinity}'))
    assert not accepts(sign_raw(header, payload.decode().encode("utf-16")))
    assert not accepts(sign_raw(b'{"alg": "ES256", "kid": "a", "crit": ["b64"], "b64": false}', payload))
    assert not accepts(sign_raw(header, b'"text"'))
    good = token()
    for other in (good + b"=", good + b".", b"." + good, good + b" ", good.replace(b".", b"\n.", 1), good[:-1]):
        assert not accepts(other)
    # The low bits of the last character are unused, so several encodings decode to the same signature.
    alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
    assert sum(accepts(good[:-1] + alphabet[at : at + 1]) for at in range(64)) == 1


def test_large_and_deep_tokens() -> None:
    assert accepts(token(filler="x" * 8000))
    assert not accepts(token(filler="x" * BYTES_MAX))
    assert not accepts(sign_raw(b'{"alg": "ES256", "kid": "a"}', b'{"a":' * 1800))
    assert not accepts(sign_raw(b"[" * 9000, b"{}"))
    assert not accepts(sign_raw(b'{"alg": "ES256", "kid": "a"}', b'{"exp": ' + b"9" * 5000 + b"}"))


@pytest.mark.parametrize(
    ("changes", "told"),
    [
        ({"iss": "https://login.example.com"}, "another issuer"),
        ({"iss": None}, "another issuer"),
        ({"aud": "warehouse"}, "another audience"),
        ({"aud": ["warehouse", 1, None]}, "another audience"),
        ({"aud": []}, "another audience"),
        ({"aud": None}, "another audience"),
        ({"aud": ["warehouse", "shop"]}, ""),
        ({"exp": NOW_S - 29}, ""),
        ({"exp": NOW_S - 30}, "expired"),
        ({"exp": None}, "has no expiration time"),
        ({"exp": str(NOW_S + 99)}, "has no expiration time"),
        ({"exp": True}, "has no expiration time"),
        ({"nbf": NOW_S + 30}, ""),
        ({"nbf": NOW_S + 31}, "not valid yet"),
        ({"nbf": "x"}, "has no expiration time"),
        ({"nbf": None}, ""),
    ],
)
def test_claims(changes: dict[str, object], told: str) -> None:
    found = parse_token(encode({"alg": "ES256"}) + b"." + encode(claims(**changes)) + b".")
    if told:
        with pytest.raises(BadToken, match=told):
            check_claims(found, issuer(), NOW_S)
    else:
        assert check_claims(found, issuer(), NOW_S) > NOW_S


def test_audiences_and_types_as_configured() -> None:
    for_nobody = parse_token(token(aud=None))
    for_the_shop = parse_token(token())
    check_claims(for_nobody, issuer(audiences=()), NOW_S)
    with pytest.raises(BadToken, match="another audience"):  # RFC 7519, 4.1.3.
        check_claims(for_the_shop, issuer(audiences=()), NOW_S)
    for kind, is_right in (("at+jwt", True), ("application/AT+JWT", True), ("JWT", False), ("", False)):
        found = for_the_shop._replace(type=kind)
        if is_right:
            check_claims(found, issuer(type="at+jwt"), NOW_S)
        else:
            with pytest.raises(BadToken, match="another type"):
                check_claims(found, issuer(type="at+jwt"), NOW_S)


GOOD = token()


@given(st.integers(0, len(GOOD) - 1), st.binary(max_size=3), st.integers(0, 3))
def test_tampered_token_is_rejected(at: int, put: bytes, taken: int) -> None:
    changed = GOOD[:at] + put + GOOD[at + taken :]
    assert accepts(changed) is (changed == GOOD)


@given(st.binary(max_size=300) | st.lists(st.binary(max_size=99).map(encode), max_size=4).map(b".".join))
def test_arbitrary_bytes_are_rejected(text: bytes) -> None:
    assert not accepts(text)


TIMES = st.sampled_from([-10_000, 10_000]).map(lambda offset: NOW_S + offset)
AUDIENCES = st.sampled_from(["shop", "x", "", None]) | st.lists(st.sampled_from(["shop", "x", "shopp"]), max_size=3)


@given(TIMES, TIMES | st.none(), AUDIENCES, st.sampled_from([ISSUER, ISSUER + "/", "", None]), st.integers(0, 1))
def test_validation_matches_pyjwt(exp: float, nbf: float | None, aud: object, iss: str | None, number: int) -> None:
    text = token(number=number, exp=exp, nbf=nbf, aud=aud, iss=iss)
    public = private_key("ES256").public_key()
    try:
        jwt.decode(text, public, ["ES256"], audience="shop", issuer=ISSUER, leeway=30, options={"require": ["exp"]})
    except jwt.InvalidTokenError:
        assert not accepts(text)
    else:
        assert accepts(text)
