"""Reads token claims for authorization and for forwarding to the upstream."""

from collections.abc import Mapping

TokenClaims = Mapping[str, object]


def get_claim(claims: TokenClaims, name: str) -> object:
    """Returns the named claim. If there is no exact match, dots select nested objects, as in `realm_access.roles`."""
    if name in claims:
        return claims[name]
    value: object = claims
    for part in name.split("."):
        if not isinstance(value, dict | Mapping):
            return None
        value = value.get(part)
    return value


def claim_strings(value: object) -> list[str]:
    """Returns a claim's values as strings for configurations and headers. Objects are omitted."""
    if isinstance(value, list):
        texts = []
        for item in value:
            if not isinstance(item, list):
                texts += claim_strings(item)
        return texts
    if isinstance(value, bool):
        return ["true" if value else "false"]
    return [str(value)] if isinstance(value, str | int | float) else []


def token_scopes(claims: TokenClaims) -> set[str]:
    """Returns the token's scopes, from `scope` (RFC 8693, 4.2) or from `scp`, which some issuers use."""
    scopes = set[str]()
    for name in ("scope", "scp"):
        for text in claim_strings(claims.get(name)):
            scopes.update(text.split())
    return scopes


def claim_header_value(value: object) -> bytes | None:
    """Returns a claim as a header value, or None if it has no unambiguous representation."""
    texts = claim_strings(value)
    is_ambiguous = len(texts) > 1 and any("," in text for text in texts)
    if not texts or is_ambiguous:
        return None
    text = ",".join(texts)
    # HTTP strips whitespace around header values, so ` root` would arrive as `root`.
    return text.encode() if text.isprintable() and text == text.strip() else None
