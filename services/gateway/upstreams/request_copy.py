"""Copies of a request, for hedging, mirroring and the cache."""

from services.gateway.proxy.exchange import Downstream, Exchange, ResponseSink


class ExchangeCopy(Exchange):
    """An independent copy of an exchange. Its outcome does not affect the original."""

    def __init__(self, original: Exchange, client: Downstream) -> None:
        super().__init__(client, original.method, original.target, original.head)
        self.chain = original.chain
        self.host = original.host
        self.cached_original_client = original.original_client
        self.upstream_target = original.upstream_target
        self.lines = original.lines
        self.cluster_credentials = original.cluster_credentials
        self.timeout_s = original.timeout_s
        self.deadline_s = original.deadline_s
        self.has_body = original.has_body
        self.has_ended = original.has_ended
        self.chunks = list(original.chunks)
        self.touched_s = original.touched_s
        self.spans = original.spans

    def cancel(self) -> None:
        self.is_disconnected = True
        if self.spans is not None:
            self.spans.end_attempt(self, status=self.status, error="cancelled")
        if self.responder is not None:
            self.responder.cancel()


class DiscardSink(ResponseSink):
    """A `ResponseSink` that discards the response."""


DISCARD_SINK = DiscardSink()
