"""JSON Web Key Sets (RFC 7517) and the selection of verification keys.

Each key is bound to the algorithms of its type when the set is parsed, and a token can only select one of these pairs.
A token therefore cannot make HMAC use a public key as its secret, or select the algorithm `none`.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from cluster.oidc.strict_json import decode_object

KEYS_MAX = 64
"""Maximum number of keys in a set. Large issuers have fewer than ten."""
KEYS_TRIED_MAX = 8
"""Maximum number of keys tried for a token without `kid`."""
_KEY_MATERIAL = {"RSA": ("n", "e"), "EC": ("crv", "x", "y"), "OKP": ("crv", "x"), "oct": ("k",)}
"""The members that verification needs, by key type. Private members are never imported."""

Verify = Callable[[bytes, bytes], bool]
"""A function that takes a message and a signature, and returns whether the signature is valid."""


class BadKeySet(ValueError):
    """The document is not a valid key set."""


class _Jwk(msgspec.Struct):
    """The fields of a JSON Web Key that verification uses (RFC 7517, 4; RFC 7518, 6)."""

    kty: str
    kid: str | None = None
    use: str = "sig"
    key_ops: tuple[str, ...] = ("verify",)
    alg: str | None = None
    n: str = ""
    e: str = ""
    crv: str = ""
    x: str = ""
    y: str = ""
    k: str = ""


class KeySet:
    """The token verification keys of one issuer."""

    def __init__(self, keys: Iterable[tuple[str | None, Mapping[str, Verify]]]) -> None:
        """Creates a key set from pairs of a key ID (`kid`) and that key's verification functions by algorithm."""
        self._verifiers: dict[tuple[str | None, str], list[Verify]] = {}
        for kid, verifiers in keys:
            for algorithm, verify in verifiers.items():
                for name in {kid, None}:
                    self._verifiers.setdefault((name, algorithm), []).append(verify)

    def find_verifiers(self, kid: str | None, algorithm: str) -> Sequence[Verify]:
        """Returns up to KEYS_TRIED_MAX verifiers for keys that may have signed a token. A `kid` of None matches all."""
        return self._verifiers.get((kid, algorithm), ())[:KEYS_TRIED_MAX]


def parse_key_set(data: bytes, algorithms: Iterable[str]) -> KeySet:
    """Parses a key set, restricted to `algorithms`. Raises BadKeySet.

    Unusable keys are skipped, as RFC 7517, section 5, recommends: issuers publish new key types alongside old ones.
    """
    from cluster.oidc.signatures import create_verifiers  # Only processes that verify tokens import joserfc.

    try:
        keys = decode_object(data).get("keys")
    except ValueError as error:
        raise BadKeySet(f"invalid key set: {error}") from error
    if not isinstance(keys, list) or len(keys) > KEYS_MAX:
        raise BadKeySet(f"invalid key set: `keys` must be a list of at most {KEYS_MAX} keys")
    allowed = frozenset(algorithms)
    usable = []
    for each in keys:
        try:
            key = msgspec.convert(each, _Jwk)
            material = {name: getattr(key, name) for name in ("kty", *_KEY_MATERIAL[key.kty])}
            verifiers = create_verifiers(material) if key.use == "sig" and "verify" in key.key_ops else {}
        except (ValueError, KeyError):  # msgspec's errors are ValueErrors.
            continue
        named = allowed if key.alg is None else allowed & {key.alg}
        usable.append((key.kid, {name: verify for name, verify in verifiers.items() if name in named}))
    return KeySet(usable)
