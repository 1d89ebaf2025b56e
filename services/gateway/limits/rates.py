"""Rate limits and their response headers."""

import asyncio
from collections.abc import Sequence
from functools import lru_cache
from hashlib import blake2b
from math import ceil
from typing import Any
from weakref import WeakValueDictionary

import msgspec

from net import resilience
from runtime import Clock
from services.gateway.limits.keys import key_function
from services.gateway.limits.options import RateLimitOptions
from services.gateway.proxy.exchange import Exchange, Filter, GatewayResponse

FORMATTED_HEADERS_MAX = 64
"""Maximum cached RateLimit headers per filter. Most callers have most of their quota left, so the values repeat."""


class LimiterRegistry:
    """A registry that reuses the limiter of an unchanged limit, so that counts persist across reloads.

    A limiter exists as long as a route references it.
    """

    def __init__(self, *, are_shared: bool = False) -> None:
        """Initializes the registry. Set `are_shared` if the limiters exchange usage with other gateway processes."""
        self._are_shared = are_shared
        self._limiters: WeakValueDictionary[str, resilience.RateLimiter[str]] = WeakValueDictionary()

    def get_or_create(self, route: object, options: RateLimitOptions) -> resilience.RateLimiter[str]:
        """Returns the rate limiter for `route` and `options`, and creates it if necessary."""
        name = blake2b(msgspec.json.encode([route, options]), digest_size=8).hexdigest()
        found = self._limiters.get(name)
        if found is None:
            found = self._limiters[name] = self._create_limiter(options)
        return found

    @property
    def shared_limiters(self) -> dict[str, resilience.SharedLimiter[str, Any]]:
        """The limiters shared between gateway processes, by names that are the same in each."""
        return {name: found for name, found in self._limiters.items() if isinstance(found, resilience.SharedLimiter)}

    def _create_limiter(self, options: RateLimitOptions) -> resilience.RateLimiter[str]:
        if options.algorithm.endswith("window"):
            windows = (
                resilience.FixedWindowLimiter[str]
                if options.algorithm == "fixed_window"
                else resilience.SlidingWindowLimiter[str]
            )
            counted = windows(options.quota, options.window_s)
            return resilience.SharedWindowLimiter(counted) if self._are_shared else counted
        buckets = resilience.SharedTokenBucketLimiter[str] if self._are_shared else resilience.TokenBucketLimiter[str]
        is_paced = options.algorithm == "leaky_bucket"
        return buckets(options.quota, options.window_s, options.burst or options.quota, is_paced=is_paced)


class RateLimitFilter(Filter):
    """A `Filter` that applies a route's limits in order. A request rejected by one still counts against earlier ones.

    Every response reports the remaining quota (draft-ietf-httpapi-ratelimit-headers), so that clients can avoid 429.
    """

    def __init__(self, limits: Sequence[tuple[RateLimitOptions, resilience.RateLimiter[str]]], clock: Clock) -> None:
        self._limits = [
            (
                options.name,
                key_function(options.by),
                limiter.try_acquire,
                clock.wall_s if options.algorithm == "fixed_window" else clock.monotonic_s,
            )
            for options, limiter in limits
        ]
        self._policy = ", ".join(f'"{each.name}";q={each.quota};w={each.window_s}' for each, _ in limits)
        standings = ", ".join(f'"{each.name}";r=%d;t=%d' for each, _ in limits)
        template = f"ratelimit-policy: {self._policy}\r\nratelimit: {standings}\r\n".encode()
        self._format_lines = lru_cache(maxsize=FORMATTED_HEADERS_MAX)(template.__mod__)

    def on_request(self, exchange: Exchange) -> "GatewayResponse | asyncio.Future[GatewayResponse | None] | None":
        wait_s = 0.0
        standings: tuple[int, ...] = ()
        for name, key_of, take, now in self._limits:
            is_admitted, own_wait_s, left, reset_s = take(key_of(exchange), now())
            if not is_admitted:
                retry_s = str(ceil(own_wait_s))
                standing = f'"{name}";r={left};t={ceil(reset_s)}'
                headers = ("retry-after", retry_s), ("ratelimit-policy", self._policy), ("ratelimit", standing)
                return GatewayResponse(429, f"too many requests: try again in {retry_s} s", headers)
            standings += (left, ceil(reset_s))
            if own_wait_s > wait_s:
                wait_s = own_wait_s
        exchange.reply_lines += self._format_lines(standings)
        if not wait_s:
            return None
        loop = asyncio.get_running_loop()
        delay: asyncio.Future[GatewayResponse | None] = loop.create_future()
        loop.call_later(wait_s, delay.set_result, None)
        return delay
