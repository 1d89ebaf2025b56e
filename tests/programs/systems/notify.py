"""Notification workload with flaky receivers: all wanted notifications arrive, and quiet hours are respected."""

import base64
import hashlib
import hmac
import json
import random
import socketserver
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from email import message_from_bytes
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, ClassVar

from tests.programs.systems.workers import Workers, until
from tests.unit.free_ports import free_port

SMTP_PORT = free_port()
ENVIRONMENT = {"SMTP_URL": f"smtp://127.0.0.1:{SMTP_PORT}"}
SECRET = "receivers know it"
PAUSE_S = 0.1


class SmtpHandler(socketserver.StreamRequestHandler):
    """An SMTP server that accepts every mail."""

    received: ClassVar[Counter[str]] = Counter()

    def handle(self) -> None:
        self.wfile.write(b"220 here\r\n")
        for line in self.rfile:
            command = line[:4].upper()
            if command == b"DATA":
                self.wfile.write(b"354 go on\r\n")
                lines = []
                while (data := self.rfile.readline()) != b".\r\n":
                    if not data:  # The worker was killed before it finished the mail.
                        return
                    lines.append(data)
                mail = message_from_bytes(b"".join(lines))
                self.received[f"{mail['to']} {mail['message-id'].partition('@')[0].strip('<')}"] += 1
            self.wfile.write(b"221 bye\r\n" if command == b"QUIT" else b"250 yes\r\n")
            if command == b"QUIT":
                return


class Receiver(BaseHTTPRequestHandler):
    """Receives webhooks and push notifications, and fails every fifth request."""

    received: ClassVar[Counter[str]] = Counter()
    asked = 0

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        Receiver.asked += 1
        status = 500 if Receiver.asked % 5 == 0 else 200
        if "webhook-signature" in self.headers:
            signed = f"{self.headers['webhook-id']}.{self.headers['webhook-timestamp']}.".encode() + body
            digest = base64.b64encode(hmac.digest(SECRET.encode(), signed, hashlib.sha256)).decode()
            assert self.headers["webhook-signature"] == f"v1,{digest}"
        if status == 200:
            self.received[f"{self.path[1:]} {json.loads(body)['id']}"] += 1
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Suppresses request logging."""


@contextmanager
def serving(server: socketserver.BaseServer) -> Iterator[None]:
    thread = threading.Thread(target=server.serve_forever, args=(0.05,))
    thread.start()
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


class SmtpServer(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True


def play(workers: Workers, is_over: threading.Event) -> str:
    web = ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
    with ExitStack() as stack:
        stack.enter_context(serving(web))
        stack.enter_context(serving(SmtpServer(("127.0.0.1", SMTP_PORT), SmtpHandler)))
        return _run_workload(workers, is_over, f"http://127.0.0.1:{web.server_port}")


def _run_workload(workers: Workers, is_over: threading.Event, url: str) -> str:
    hour = timedelta(hours=1)
    night = [f"{datetime.now(UTC) + offset:%H:%M}" for offset in (-hour, hour)]
    people: dict[str, dict[str, Any]] = {
        "ann": {"mail": "ann", "unwanted": ["news"]},
        "bob": {"webhook": f"{url}/bob", "secret": SECRET, "push": f"{url}/bob"},
        "eve": {"mail": "eve", "push": f"{url}/eve", "quiet": night},
    }
    for name, person in people.items():
        assert workers("PUT", f"/people/{name}", **person)
    for template in ("news", "order"):
        assert workers("PUT", f"/templates/{template}", subject="$what", text="About $what.")
    due: set[str] = set()
    draw = random.Random(0)
    number = 0
    while not is_over.wait(PAUSE_S):
        name = draw.choice(list(people))
        template = draw.choice(["news", "order"])
        priority = draw.choice([0, 9])
        number += 1
        asked = {"id": f"n{number}", "to": name, "template": template, "data": {"what": name}, "priority": priority}
        assert workers("POST", "/notifications", **asked)
        if template not in people[name].get("unwanted", ()) and (name != "eve" or priority == 9):
            due |= {f"{name} n{number}-{way}" for way in ("mail", "webhook", "push") if way in people[name]}
    told = SmtpHandler.received, Receiver.received
    until("all notifications are delivered", lambda: due <= {*told[0], *told[1]})
    assert {*told[0], *told[1]} == due, "no notification violates an opt-out or quiet hours"
    again = sum(count - 1 for counts in told for count in counts.values())
    return f"{len(due)} told, {again} of them again by a worker that took over"
