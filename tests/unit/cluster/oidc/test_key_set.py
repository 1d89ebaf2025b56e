"""Tests key sets with the RFCs' example keys and signatures, and with invalid keys."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.oidc.key_set import KEYS_MAX, KEYS_TRIED_MAX, BadKeySet, parse_key_set
from cluster.oidc.options import ASYMMETRIC, SYMMETRIC
from cluster.oidc.strict_json import decode_base64url
from cluster.oidc.tokens import Token, verify_signature
from tests.unit.services.gateway.auth.signing import public_key_set

ALL = ASYMMETRIC + SYMMETRIC
JOE = "eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ"
EXAMPLES = {
    # RFC 7515, A.1; also RFC 7519, 3.1.
    "HS256": (
        {"kty": "oct", "k": "AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow"},
        f"eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9.{JOE}.dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk",
    ),
    # A.2
    "RS256": (
        {
            "kty": "RSA",
            "n": "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4d4QlL-yR"
            "T-SFd2lZS-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5rexMdbBYUsLA9e-KXBdQOS-U"
            "To7WTBEMa2R2CapHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9iaGNj8q2ethFkM"
            "Ls91kzk2PAcDTW9gb54h4FRWyuXpoQ",
            "e": "AQAB",
        },
        f"eyJhbGciOiJSUzI1NiJ9.{JOE}.cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF"
        "5YKt_O8W2Fp5jujGbds9uJdbF9CUAr7t1dnZcAcQjbKBYNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb1L07Qe"
        "7K0GarZRmB_eSN9383LcOLn6_dO--xi12jzDwusC-eOkHWEsqtFZESc6BfI7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI8np6LbgGY9Fs98rq"
        "Vt5AXLIhWkWywlVmtVrBp0igcN_IoypGlUPQGe77Rw",
    ),
    # A.3
    "ES256": (
        {
            "kty": "EC",
            "crv": "P-256",
            "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
            "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0",
        },
        f"eyJhbGciOiJFUzI1NiJ9.{JOE}.DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6"
        "NU1Q",
    ),
    # A.4
    "ES512": (
        {
            "kty": "EC",
            "crv": "P-521",
            "x": "AekpBQ8ST8a8VcfVOTNl353vSrDCLLJXmPk06wTjxrrjcBpXp5EOnYG_NjFZ6OvLFV1jSfS9tsz4qUxcWceqwQGk",
            "y": "ADSmRA43Z1DSNx_RvcLI87cdL07l6jQyyBXMoxVg_l2Th-x3S1WDhjDly79ajL4Kkd0AZMaZmh9ubmf63e3kyMj2",
        },
        "eyJhbGciOiJFUzUxMiJ9.UGF5bG9hZA.AdwMgeerwtHoh-l192l60hp9wAHZFVJbLfD_UxMi70cwnZOYaRI1bKPWROc-mZZqwqT2SI-KGDKB34"
        "XO0aw_7XdtAG8GaSwFKdCAPZgoXD2YBJZCPEX3xKpRwcdOO8KpEHwJjyqOgzDO7iKvU8vcnwNrmxYbSW9ERBXukOXolLzeO_Jn",
    ),
    # RFC 8037, A.4
    "EdDSA": (
        {"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"},
        "eyJhbGciOiJFZERTQSJ9.RXhhbXBsZSBvZiBFZDI1NTE5IHNpZ25pbmc.hgyY0il_MGCjP0JzlnLWG1PPOt7-09PGcvMg3AIbQR6dWbhijcNR4"
        "ki4iylGjg5BhVsPt9g7sVvpAr_MuM0KAg",
    ),
}


RSA = [kind + bits for kind in ("RS", "PS") for bits in ("256", "384", "512")]
KINDS = {"HS256": list(SYMMETRIC), "RS256": RSA, "ES256": ["ES256"], "ES512": ["ES512"], "EdDSA": ["EdDSA", "Ed25519"]}
"""The algorithms that each example key supports."""


def key_set(*keys: object) -> bytes:
    return json.dumps({"keys": keys}).encode()


@pytest.mark.parametrize("algorithm", EXAMPLES)
def test_examples_of_the_rfcs(algorithm: str) -> None:
    key, jws = EXAMPLES[algorithm]
    keys = parse_key_set(key_set(key), ALL)
    text, _, sealed = jws.rpartition(".")
    message = text.encode()
    signature = decode_base64url(sealed)
    assert verify_signature(Token(algorithm, None, "", {}, message, signature), keys)
    for other in ((message + b"A", signature), (message, signature[:-1]), (message, signature + b"\0"), (message, b"")):
        assert not verify_signature(Token(algorithm, None, "", {}, *other), keys)


@pytest.mark.parametrize("algorithm", EXAMPLES)
def test_key_supports_only_algorithms_of_its_type(algorithm: str) -> None:
    key, _ = EXAMPLES[algorithm]
    names = (*ALL, "none", "None", "", "ES256K", "A256GCM")
    keys = parse_key_set(key_set(key), ALL)
    assert sorted(name for name in names if keys.find_verifiers(None, name)) == sorted(KINDS[algorithm])
    # A key with `alg` supports only that algorithm, and none if that algorithm is not allowed.
    assert [
        name for name in names if parse_key_set(key_set({**key, "alg": algorithm}), ALL).find_verifiers(None, name)
    ] == [algorithm]
    assert not parse_key_set(key_set(key), set(ALL) - {algorithm}).find_verifiers(None, algorithm)


def test_unusable_keys_are_skipped() -> None:
    good, _ = EXAMPLES["ES256"]
    rsa, _ = EXAMPLES["RS256"]
    secret, _ = EXAMPLES["HS256"]
    bad: list[object] = [
        {**good, "use": "enc"},
        {**good, "key_ops": ["encrypt"]},
        {**good, "x": good["y"]},  # Not on the curve.
        {**good, "crv": "P-384"},
        {**good, "crv": "secp256k1"},
        {**good, "kty": "RSA"},
        {**good, "kty": "of tomorrow"},
        {**rsa, "n": rsa["n"][:171]},  # 1024 bits.
        {**rsa, "n": rsa["n"] * 5},
        {**rsa, "e": "AQ"},  # An exponent of 1 makes signatures forgeable.
        {**rsa, "e": rsa["n"]},
        {**secret, "k": secret["k"][:42]},  # 31 bytes.
        {**secret, "k": ""},
        {"kty": ["RSA"]},
        {},
        None,
        7,
        "x",
    ]
    keys = parse_key_set(key_set(*bad, good), ALL)
    assert [name for name in ALL if keys.find_verifiers(None, name)] == ["ES256"]
    assert len(keys.find_verifiers(None, "ES256")) == 1


def test_token_without_kid_tries_limited_number_of_keys() -> None:
    keys = parse_key_set(public_key_set({f"k{number}": "ES256" for number in range(KEYS_MAX)}), ALL)
    assert len(keys.find_verifiers(None, "ES256")) == KEYS_TRIED_MAX
    assert len(keys.find_verifiers("k9", "ES256")) == 1
    assert not keys.find_verifiers("k", "ES256")


@pytest.mark.parametrize(
    "document",
    [
        b"",
        b"{}",
        b"[]",
        b'{"keys": {}}',
        b'{"keys": [], "keys": []}',
        b'{"keys": ' + b"[" * 100_000,
        b'{"keys": [NaN]}',
        b"\xff",
        json.dumps({"keys": [{}] * (KEYS_MAX + 1)}).encode(),
    ],
)
def test_malformed_key_set_is_rejected(document: bytes) -> None:
    with pytest.raises(BadKeySet):
        parse_key_set(document, ALL)


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=4), inner, max_size=3),
    max_leaves=8,
)
MEMBERS = st.sampled_from(["kty", "kid", "use", "key_ops", "alg", "n", "e", "crv", "x", "y", "k"])
VALUES = JSON | st.sampled_from(["RSA", "EC", "OKP", "oct", "P-256", "P-521", "Ed25519", "sig", "AQAB", "ES256"])


@given(st.lists(st.dictionaries(MEMBERS, VALUES) | JSON, max_size=4))
def test_arbitrary_document_is_parsed_or_rejected(keys: list[object]) -> None:
    try:
        found = parse_key_set(key_set(*keys), ALL)
    except BadKeySet:
        return
    for name in ALL:
        assert not any(verify(b"message", b"signature") for verify in found.find_verifiers(None, name))
