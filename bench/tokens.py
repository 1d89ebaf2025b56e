"""Measures the cost of token authentication in the gateway.

    python -m bench.tokens

New tokens: CPU time to validate one, alternating between the gateway and PyJWT; both verify signatures with OpenSSL.
Cached tokens: the filter's overhead per request. Prints a Markdown table.
"""

import asyncio
import itertools
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

import jwt

from cluster.oidc.key_set import parse_key_set
from cluster.oidc.tokens import check_claims, parse_token, verify_signature
from runtime.real import EventLoopNet, SystemClock
from services.gateway.auth.options import AuthOptions
from services.gateway.auth.providers import AuthProviders
from services.gateway.proxy.exchange import Downstream, Exchange
from services.gateway.proxy.heads import RequestHead
from tests.unit.services.gateway.auth.signing import ISSUER, issuer, private_key, public_key_set, token

ROUNDS = 7
TIMES = 2000
FIELDS = ((b"Host", b"shop"), (b"User-Agent", b"curl/8.5.0"), (b"Accept", b"*/*"), (b"Accept-Encoding", b"gzip, br"))
CACHED_US_MAX = 5.0


def best_us(*functions: Callable[[], object]) -> list[float]:
    """Returns each function's CPU microseconds per call, as the best of several interleaved rounds."""
    rounds: list[list[float]] = [[] for _ in functions]
    for _, (number, work) in itertools.product(range(ROUNDS), enumerate(functions)):
        start_ns = time.process_time_ns()
        for _ in range(TIMES):
            work()
        rounds[number].append((time.process_time_ns() - start_ns) / TIMES / 1e3)
    return [min(each) for each in rounds]


def measure_new_token(algorithm: str) -> list[float]:
    options = issuer()
    now_s = time.time()
    text = token(algorithm, "k")
    public = cast("Any", private_key(algorithm).public_key())
    keys = parse_key_set(public_key_set({"k": algorithm}), options.algorithms)

    def gateway() -> None:
        parsed = parse_token(text)
        check_claims(parsed, options, now_s)
        assert verify_signature(parsed, keys)

    def pyjwt() -> None:
        jwt.decode(text, public, [algorithm], audience="shop", issuer=ISSUER, options={"require": ["exp"]})

    return best_us(gateway, pyjwt)


async def measure_cached_token() -> float:
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "keys.json"
        file.write_bytes(public_key_set({"k": "RS256"}))
        providers = AuthProviders(EventLoopNet(), SystemClock())
        providers.update({"login": issuer(keys=str(file))}, takes_api_keys=False)
        key_refresh = asyncio.create_task(providers.run())
        auth = providers.create_filter(AuthOptions(issuers=("login",), headers={"x-user": "sub"}))
        head = RequestHead((*FIELDS, (b"Authorization", b"Bearer " + token("RS256", "k"))))

        def authenticate() -> object:
            return auth.on_request(Exchange(cast("Downstream", None), b"GET", b"/", head))

        first = authenticate()
        assert isinstance(first, asyncio.Future)
        assert await first is None
        baseline, cached = best_us(lambda: Exchange(cast("Downstream", None), b"GET", b"/", head), authenticate)
        key_refresh.cancel()
        return cached - baseline


def main() -> None:
    print("| token | gateway | PyJWT | ratio |\n|---|---|---|---|")
    for algorithm in ("RS256", "ES256", "EdDSA"):
        gateway, pyjwt = measure_new_token(algorithm)
        print(f"| new, {algorithm} | {gateway:.0f} µs | {pyjwt:.0f} µs | {pyjwt / gateway:.1f}x |")
    cached = asyncio.run(measure_cached_token())
    print(f"| cached | {cached:.1f} µs | | |")
    assert cached <= CACHED_US_MAX


if __name__ == "__main__":
    main()
