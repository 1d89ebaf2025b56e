"""A minimal HTTP framework shared by the example applications in this directory.

Each worker listens on a free port and registers itself, so any number of workers can run and any of them may crash.
"""

import json
import os
import re
import signal
import string
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, get_type_hints
from urllib.parse import parse_qsl, quote, unquote, urlsplit

import msgspec

from orrery_client import ClientError, Conflict, Orrery, Unavailable

BODY_BYTES_MAX = 1 << 20
PAUSE_S = 1.0
WAIT_S_MAX = 25.0
STYLESHEET = Path(__file__).with_name("style.css")


class RequestError(Exception):
    """Raised by a handler to return an HTTP error."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status = status


class Redirect(Exception):
    """Raised by a handler to redirect the browser."""


def wait_until(condition: Callable[[], object]) -> None:
    """Polls until the condition holds. Raises RequestError (504) after WAIT_S_MAX."""
    deadline_s = time.monotonic() + WAIT_S_MAX
    while not condition():
        if time.monotonic() > deadline_s:
            raise RequestError(504, "the request was accepted, but is still being processed")
        time.sleep(0.05)


def serve(
    orrery: Orrery,
    service: str,
    functions: Mapping[str, Callable[..., object]],
    page: Path | None = None,
    *,
    beside: Sequence[Callable[[], object]] = (),
) -> None:
    """Serves requests until SIGTERM. Each function in `beside` runs in its own thread and is restarted if it fails, so
    the worker recovers from a long cluster outage.
    """
    is_over = threading.Event()

    def run_with_restart(work: Callable[[], object]) -> None:
        while not is_over.is_set():
            try:
                work()
            except Exception as error:  # noqa: BLE001 - the background task must survive any error
                if not is_over.wait(PAUSE_S):
                    print(f"{service} continues after {error!r}", flush=True)

    server = ThreadingHTTPServer(("127.0.0.1", int(os.environ.get("PORT", "0"))), make_handler(functions, page))
    with orrery.services.register(service, server.server_port):
        print(f"{service}: http://127.0.0.1:{server.server_port}", flush=True)
        signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
        for work in beside:
            threading.Thread(target=run_with_restart, args=(work,), daemon=True).start()
        server.serve_forever(0.1)
        is_over.set()


def make_handler(
    functions: Mapping[str, Callable[..., object]], page: Path | None = None
) -> type[BaseHTTPRequestHandler]:
    """Returns a request handler for `functions`, keyed by `METHOD /path/{name}`. Arguments come from the path, the
    query and the JSON body, and are converted to the annotated types. `page` is served at `/`.
    """
    routes = [
        (re.compile(re.sub(r"\{(\w+)\}", r"(?P<\1>[^/]+)", pattern)), function, get_type_hints(function))
        for pattern, function in functions.items()
    ]

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        timeout = 60.0

        def handle_request(self) -> None:
            status = 200
            body = b""
            head = {"content-type": "application/json"}
            try:
                given = self.read_json_body()
                url = urlsplit(self.path)
                method = "GET" if self.command == "HEAD" else self.command
                if page is not None and (method, url.path) == ("GET", "/"):
                    body = page.read_bytes()
                    head = {"content-type": "text/html; charset=utf-8"}
                elif page is not None and (method, url.path) == ("GET", "/style.css"):
                    body = STYLESHEET.read_bytes()
                    head = {"content-type": "text/css"}
                else:
                    given = dict(parse_qsl(url.query)) | given
                    body = json.dumps(self.dispatch(f"{method} {unquote(url.path)}", given)).encode()
            except Redirect as target:
                # Percent-encode the characters that a header cannot carry.
                head = {"location": quote(str(target), safe=string.punctuation)}
                status = 302
            except (RequestError, ValueError, TypeError, RecursionError, ClientError) as error:
                status = _http_status(error)
                body = json.dumps({"error": str(error)}).encode()
            self.send_response(status)
            for name, value in {**head, "content-length": str(len(body))}.items():
                self.send_header(name, value)
            if self.close_connection:
                self.send_header("connection", "close")
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(body)

        do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = handle_request  # noqa: N815

        def read_json_body(self) -> Any:
            size = self.headers.get("content-length", "0")
            if "transfer-encoding" in self.headers or not size.isdecimal() or int(size) > BODY_BYTES_MAX:
                self.close_connection = True  # An unread body would be parsed as the next request.
                raise RequestError(413, f"a body needs a Content-Length of at most {BODY_BYTES_MAX} bytes")
            return json.loads(self.rfile.read(int(size)) or b"{}")

        def dispatch(self, asked: str, given: dict[str, Any]) -> object:
            for pattern, function, types in routes:
                if match := pattern.fullmatch(asked):
                    given |= match.groupdict()
                    typed = {
                        name: msgspec.convert(value, types.get(name, Any), strict=False)
                        for name, value in given.items()
                    }
                    return function(**typed)
            raise RequestError(404, "not found")

        def log_message(self, *_: object) -> None: ...

    return Handler


def _http_status(error: Exception) -> int:
    match error:
        case RequestError():
            return error.status
        case Conflict():
            return 409
        case Unavailable():
            return 503  # A retry can succeed on another node.
    return 400
