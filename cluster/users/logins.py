"""Password logins, with limits that keep a flood of them from affecting authenticated clients.

Password hashing runs in the executor, two at a time. An address has a few logins in progress at most, and logins are
delayed after repeated failures of their address or name. No account is ever locked. Unknown names take the same path.

Many users can share an address. Repeated failures of one name therefore count once against the address, and its delayed
logins have their own limit, so that clients with an outdated password do not affect other users.
"""

import asyncio
import hashlib
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from cluster.users.access import AccessControl, LoginFailed, Principal
from cluster.users.audit import LOGIN_FAILED
from cluster.users.passwords import BCRYPT, CREDENTIAL_BYTES_MAX, HASHES, ScramExchange, decoy_verifier, verify_password
from cluster.users.records import User, Verifier
from net.resilience.rate_limits import TokenBucketLimiter
from runtime import Randomness
from structures.lru_cache import LruCache

HASHING_MAX = 2
PENDING_MAX = 1024
PENDING_PER_ADDRESS_MAX = 16
FAILURES_BURST = 10
"""The number of failures of an address or name after which logins are delayed. One is forgotten each second."""
_USED_TOKENS_MAX = FAILURES_BURST - 2
"""The most tokens of its failure bucket that an address or name may have used without being delayed."""
REPEATED_FAILURE_S = 10.0
"""The period in seconds within which the failures of one name count once against their address."""
DELAY_S = 2.0
CACHED_LOGINS_MAX = 16_384


class LoginThrottled(LoginFailed):
    """Too many logins are in progress. The password was not checked, and the client may retry."""


class PasswordLogins:
    """The password logins of one process. `peer` is always the client's `host:port`."""

    def __init__(self, access: AccessControl, random: Randomness) -> None:
        self._access = access
        self._random = random
        self._cache_key = random.bytes(32)
        self._verified: LruCache[bytes, Principal] = LruCache(CACHED_LOGINS_MAX)
        self._in_progress: dict[bytes, asyncio.Event] = {}
        self._pending: Counter[tuple[str, bool]] = Counter()
        """The logins in progress, by address and by whether their name has failed repeatedly."""
        self._hashing = asyncio.Semaphore(HASHING_MAX)
        self._failures: TokenBucketLimiter[tuple[str, str]] = TokenBucketLimiter(1, 1.0, FAILURES_BURST)
        """The recent failures by the keys of `_failure_keys`. Each failure takes a token."""
        self._first_failures: TokenBucketLimiter[tuple[str, str]] = TokenBucketLimiter(1, REPEATED_FAILURE_S, 1)
        """The limiter that admits one failure of each (host, name) within REPEATED_FAILURE_S."""

    def find_cached(self, name: str, password: bytes, peer: str) -> Principal | None:
        """Returns the principal if this address has already logged in with these credentials, or None."""
        principal = self._verified.get(self._fingerprint(name, password, peer))
        return principal if principal is not None and principal.policy is not None else None

    async def login(self, name: str, password: bytes, peer: str) -> Principal:
        """Verifies a password, or a token of the user in its place. Raises LoginFailed."""
        if max(len(name), len(password)) > CREDENTIAL_BYTES_MAX:
            raise self._access.failure("", peer, "password")
        fingerprint = self._fingerprint(name, password, peer)
        if (other := self._in_progress.get(fingerprint)) is not None:
            await other.wait()  # Concurrent requests of one client share one check.
        principal = self.find_cached(name, password, peer)
        if principal is None:
            principal = self._access.find_token(password.decode("latin-1"))
        if principal is None or principal.name != name:
            done = asyncio.Event()
            self._in_progress[fingerprint] = done
            try:
                principal = await self._verify(name, password, peer)
            finally:
                self._in_progress.pop(fingerprint, None)
                done.set()
        self._verified.put(fingerprint, principal)
        return principal

    async def _verify(self, name: str, password: bytes, peer: str) -> Principal:
        async with self._admitted(name, peer), self._hashing:
            user = self._access.find_user(name)
            algorithm = _preferred_algorithm(user)
            verifier = self._find_verifier(name, algorithm)
            loop = asyncio.get_running_loop()
            matches = await loop.run_in_executor(None, verify_password, password, algorithm, verifier)
        if matches and user is not None:
            principal = self._access.principal(user)
            if principal.policy is not None:  # The user may have been revoked during the hashing.
                return principal
        raise self._failure(name, peer, "password")

    def start_scram(self, algorithm: str, first: bytes, peer: str) -> ScramExchange:
        """Starts a SCRAM exchange with `sha256` or `sha512`. Send its `challenge`. Raises LoginFailed."""
        nonce = self._random.bytes(16).hex().encode()
        try:
            return ScramExchange(algorithm, first, nonce, lambda name: self._find_verifier(name, algorithm))
        except ValueError:
            raise self._failure("", peer, "SCRAM") from None

    async def finish_scram(self, exchange: ScramExchange, final: bytes, peer: str) -> tuple[Principal, bytes]:
        """Returns the principal and the server's final message. Raises LoginFailed."""
        async with self._admitted(exchange.name, peer):
            response = exchange.finish(final)
        user = self._access.find_user(exchange.name)
        if response is None or user is None or user.verifiers.get(exchange.algorithm) != exchange.verifier:
            raise self._failure(exchange.name, peer, "SCRAM")
        return self._access.principal(user), response

    @asynccontextmanager
    async def _admitted(self, name: str, peer: str) -> AsyncIterator[None]:
        """Counts a login as pending, and delays it after repeated failures. Raises LoginThrottled."""
        now_s = self._access.clock.monotonic_s()
        address_key, name_key = _failure_keys(name, peer)
        is_address_failing = self._failures.used_burst_tokens(address_key, now_s) > _USED_TOKENS_MAX
        is_name_failing = self._failures.used_burst_tokens(name_key, now_s) > _USED_TOKENS_MAX
        group = _host(peer), is_name_failing
        if self._pending[group] >= PENDING_PER_ADDRESS_MAX or self._pending.total() >= PENDING_MAX:
            self._access.audit.record(LOGIN_FAILED, "", peer, "too many logins")
            raise LoginThrottled("too many logins are in progress; retry later")
        self._pending[group] += 1
        try:
            if is_address_failing or is_name_failing:
                await asyncio.sleep(DELAY_S)
            yield
        finally:
            self._pending[group] -= 1
            if not self._pending[group]:
                del self._pending[group]

    def _failure(self, name: str, peer: str, mechanism: str) -> LoginFailed:
        now_s = self._access.clock.monotonic_s()
        address_key, name_key = _failure_keys(name, peer)
        self._failures.try_acquire(name_key, now_s)
        _, host = address_key
        _, short_name = name_key
        if self._first_failures.try_acquire((host, short_name), now_s).is_admitted:
            self._failures.try_acquire(address_key, now_s)
        return self._access.failure(name, peer, mechanism)

    def _find_verifier(self, name: str, algorithm: str) -> Verifier:
        decoy = decoy_verifier(self._access.keys[0], name, algorithm)
        user = self._access.find_user(name)
        return decoy if user is None else user.verifiers.get(algorithm, decoy)

    def _fingerprint(self, name: str, password: bytes, peer: str) -> bytes:
        # The address is included because a cache hit bypasses the limits, which would let other hosts guess freely.
        text = f"{_host(peer)} {len(name)} {name}".encode(errors="replace") + password
        return hashlib.blake2b(text, key=self._cache_key, digest_size=32).digest()


def _host(peer: str) -> str:
    address = peer.removeprefix("ipv4:").removeprefix("ipv6:")
    host, _, _ = address.rpartition(":")
    return host


def _preferred_algorithm(user: User | None) -> str:
    """Returns the first algorithm for which the user has a verifier, or the default algorithm."""
    if user is not None:
        for algorithm in (*HASHES, BCRYPT):
            if algorithm in user.verifiers:
                return algorithm
    return HASHES[0]


def _failure_keys(name: str, peer: str) -> tuple[tuple[str, str], tuple[str, str]]:
    """Returns the keys under which the failures of the address and of the name are counted."""
    return ("address", _host(peer)), ("name", name[:128])
