"""The server behind the gateway, which is also the target of SNS subscriptions and schedules."""

import json
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Application(ThreadingHTTPServer):
    """Numbers its responses to GET, confirms SNS subscriptions, and fails all other requests."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.get_count = 0
        self.tokens: dict[str, str] = {}
        """The token of the subscription's confirmation, by path."""
        self.failures: dict[str, int] = defaultdict(int)
        """The number of failed requests, by path."""


class _Handler(BaseHTTPRequestHandler):
    server: Application

    def do_GET(self) -> None:
        self.server.get_count += 1
        self._respond(200, str(self.server.get_count).encode())

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        if self.headers["x-amz-sns-message-type"] == "SubscriptionConfirmation":
            self.server.tokens[self.path] = json.loads(body)["Token"]
            self._respond(200, b"")
        else:
            self.server.failures[self.path] += 1
            self._respond(500, b"")

    def _respond(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("cache-control", "max-age=3600")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object, **__: object) -> None:
        pass
