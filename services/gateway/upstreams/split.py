"""Splits a route's traffic across upstreams by weight or by client choice, for example for a canary release."""

from collections.abc import Mapping
from typing import Annotated

import msgspec
from msgspec import Meta

from net.resilience.balancers import random_floats
from runtime import Randomness
from services.gateway.header_edits import HeadTransformSink
from services.gateway.proxy.exchange import Exchange, Handler
from services.gateway.upstreams.keys import cookie_key_extractor, header_key_extractor

Share = Annotated[float, Meta(ge=0, le=1)]


class SplitOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A route's traffic split among upstreams, such as `{shares = {shop-next = 0.05}, header = "x-upstream"}`."""

    shares: dict[str, Share]
    """Fractions of requests for other upstreams. The route's `upstream` receives the rest."""
    header: str = ""
    """A header with which a request can select one of these upstreams by name. Empty: disabled."""
    cookie: Annotated[str, Meta(pattern=r"^[!#$%&'*+.^_`|~0-9A-Za-z-]{0,256}$")] = ""
    """The name of a cookie that selects an upstream by name. It is set on a client's first response, so the client
    stays with one upstream. Empty: each request is assigned independently, even within one page.
    """

    def __post_init__(self) -> None:
        if sum(self.shares.values()) > 1 + 1e-9:
            raise ValueError("the shares add up to more than 1")


class SplitHandler:
    """A `Handler` that splits traffic by dispatching each request to one of several upstreams."""

    def __init__(
        self, options: SplitOptions, upstream: str, handlers: Mapping[str, Handler], random: Randomness
    ) -> None:
        """Creates a traffic split over `handlers`, keyed by upstream. `upstream` gets all unassigned traffic."""
        self._random = random
        self._draws: list[float] = []
        self._cookie = options.cookie
        self._rest = upstream.encode()
        self._shares = [(share, name.encode()) for name, share in options.shares.items()]
        self._by_name = {name.encode(): handlers[name] for name in (upstream, *options.shares)}
        self._selectors = []
        if options.header:
            self._selectors.append(header_key_extractor(options.header))
        if options.cookie:
            self._selectors.append(cookie_key_extractor(options.cookie))

    def handle(self, exchange: Exchange) -> None:
        for named in self._selectors:
            handler = self._by_name.get(named(exchange) or b"")
            if handler is not None:
                handler.handle(exchange)
                return
        name = self._pick_random_upstream()
        if self._cookie:
            secure = "; Secure" if exchange.original_client.scheme == "https" else ""
            cookie = f"{self._cookie}={name.decode()}; Path=/; HttpOnly; SameSite=Lax{secure}".encode()
            exchange.reply = HeadTransformSink(
                exchange.reply, lambda head: head.with_changes(add=((b"set-cookie", cookie),))
            )
        self._by_name[name].handle(exchange)

    def _pick_random_upstream(self) -> bytes:
        if not self._draws:
            self._draws = random_floats(self._random)
        drawn = self._draws.pop()
        for share, name in self._shares:
            drawn -= share
            if drawn < 0:
                return name
        return self._rest
