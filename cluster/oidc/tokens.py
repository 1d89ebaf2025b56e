"""JSON Web Tokens (RFC 7519) in their compact form (RFC 7515, 7.1), checked as RFC 8725 advises."""

from typing import NamedTuple, TypeGuard

from cluster.oidc.key_set import KeySet
from cluster.oidc.options import IssuerOptions
from cluster.oidc.strict_json import decode_base64url, decode_object

BYTES_MAX = 256 * 1024
"""Maximum size of a token. One with several hundred groups takes tens of KiB."""


class BadToken(ValueError):
    """An invalid token. The message is sent to the client, so it must not quote the token."""


class Token(NamedTuple):
    """A parsed token. Its contents are untrusted until `verify_signature` succeeds."""

    algorithm: str
    kid: str | None
    """The ID of the key that signed the token (the JWT `kid` header)."""
    type: str
    claims: dict[str, object]
    signed: bytes
    signature: bytes


def parse_token(token: bytes) -> Token:
    """Parses a token. Raises BadToken.

    Only the `alg`, `kid` and `typ` headers are used. `jwk`, `jku`, `x5u` and `x5c` would let the token's author choose
    the verification key.
    """
    if len(token) > BYTES_MAX:
        raise BadToken("the token is too long")
    signed, _, signature = token.rpartition(b".")
    head, dot, payload = signed.partition(b".")
    if not dot:
        raise BadToken("the token does not have three parts")
    try:
        header = decode_object(decode_base64url(head))
        claims = decode_object(decode_base64url(payload))
        sealed = decode_base64url(signature)
    except ValueError as error:
        raise BadToken("the token is malformed") from error
    algorithm = header.get("alg")
    kid = header.get("kid")
    kind = header.get("typ", "")
    if not isinstance(algorithm, str) or not isinstance(kid, str | None) or not isinstance(kind, str):
        raise BadToken("the token is malformed")
    if "crit" in header:
        raise BadToken("the token requires an unsupported extension")  # RFC 7515, 4.1.11
    return Token(algorithm, kid, kind, claims, signed, sealed)


def verify_signature(token: Token, keys: KeySet) -> bool:
    """Returns True for a valid signature, or False if only a newer key set could verify it. Raises BadToken."""
    candidates = keys.find_verifiers(token.kid, token.algorithm)
    if any(verify(token.signed, token.signature) for verify in candidates):
        return True
    if token.kid is None or not candidates:
        return False
    raise BadToken("the token's signature is wrong")


def check_claims(token: Token, issuer: IssuerOptions, now_s: float) -> float:
    """Checks the token's issuer, type, audience and validity at `now_s` (Unix time). Raises BadToken.

    Returns the expiration time. A token without one is rejected because it could never be revoked.
    """
    claims = token.claims
    if claims.get("iss") != issuer.issuer:
        raise BadToken("the token has another issuer")
    if issuer.type and token.type.lower().removeprefix("application/") != issuer.type.lower():
        raise BadToken("the token is of another type")
    audience = claims.get("aud", [])
    audiences = audience if isinstance(audience, list) else [audience]
    if (audiences or issuer.audiences) and not any(each in issuer.audiences for each in audiences):
        raise BadToken("the token is for another audience")
    until_s = claims.get("exp")
    from_s = claims.get("nbf", 0)
    if not _is_number(until_s) or not _is_number(from_s):
        raise BadToken("the token has no expiration time")
    if now_s >= until_s + issuer.leeway_s:
        raise BadToken("the token has expired")
    if now_s < from_s - issuer.leeway_s:
        raise BadToken("the token is not valid yet")
    return until_s + issuer.leeway_s


def _is_number(value: object) -> TypeGuard[float]:
    return isinstance(value, int | float) and not isinstance(value, bool)
