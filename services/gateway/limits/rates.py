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
        limiter = self._limiters.get(name)
        if limiter is None:
            limiter = self._limiters[name] = self._create_limiter(options)
        return limiter

    @property
    def shared_limiters(self) -> dict[str, resilience.SharedLimiter[str, Any]]:
        """The limiters shared between gateway processes, by names that are the same in each."""
        return {
            name: limiter for name, limiter in self._limiters.items() if isinstance(limiter, resilience.SharedLimiter)
        }

    def _create_limiter(self, options: RateLimitOptions) -> resilience.RateLimiter[str]:
        if options.algorithm.endswith("window"):
            window_class = (
                resilience.FixedWindowLimiter[str]
                if options.algorithm == "fixed_window"
                else resilience.SlidingWindowLimiter[str]
            )
            limiter = window_class(options.quota, options.window_s)
            return resilience.SharedWindowLimiter(limiter) if self._are_shared else limiter
        bucket_class = (
            resilience.SharedTokenBucketLimiter[str] if self._are_shared else resilience.TokenBucketLimiter[str]
        )
        is_paced = options.algorithm == "leaky_bucket"
        return bucket_class(options.quota, options.window_s, options.burst or options.quota, is_paced=is_paced)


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
        """The name, the key function, the `try_acquire` method and the clock of each limit."""
        self._policy = ", ".join(f'"{options.name}";q={options.quota};w={options.window_s}' for options, _ in limits)
        quota_template = ", ".join(f'"{options.name}";r=%d;t=%d' for options, _ in limits)
        template = f"ratelimit-policy: {self._policy}\r\nratelimit: {quota_template}\r\n".encode()
        self._format_lines = lru_cache(maxsize=FORMATTED_HEADERS_MAX)(template.__mod__)
        """Returns the header lines for a flat tuple of each limit's remaining quota and seconds until its reset."""

    def on_request(self, exchange: Exchange) -> "GatewayResponse | asyncio.Future[GatewayResponse | None] | None":
        wait_s = 0.0
        quotas: tuple[int, ...] = ()
        for name, key_of, try_acquire, now in self._limits:
            is_admitted, limit_wait_s, remaining, reset_s = try_acquire(key_of(exchange), now())
            if not is_admitted:
                retry_s = str(ceil(limit_wait_s))
                quota = f'"{name}";r={remaining};t={ceil(reset_s)}'
                headers = ("retry-after", retry_s), ("ratelimit-policy", self._policy), ("ratelimit", quota)
                return GatewayResponse(429, f"too many requests: try again in {retry_s} s", headers)
            quotas += (remaining, ceil(reset_s))
            if limit_wait_s > wait_s:
                wait_s = limit_wait_s
        exchange.reply_lines += self._format_lines(quotas)
        if not wait_s:
            return None
        loop = asyncio.get_running_loop()
        delay: asyncio.Future[GatewayResponse | None] = loop.create_future()
        loop.call_later(wait_s, delay.set_result, None)
        return delay
