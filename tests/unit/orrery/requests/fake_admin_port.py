"""An admin port that serves a request log from a list."""

import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

import msgspec

from cluster.pipeline.log_entry import LogEntry, LogPage
from orrery.requests.node_log import NodeLog

ENTRIES_PER_PAGE = 2


class FakeAdminPort:
    """A node whose leases never expire. While `status` is not 200, it responds with that status only."""

    def __init__(self, name: str, protocol: str) -> None:
        self.name = name
        self.protocol = protocol
        self.operations = {protocol: ["Get", "Put"]}
        self.status = 200
        self.token = "root"
        self.entries: list[LogEntry] = []
        self.overwritten = 0
        self.leases: dict[str, str] = {}
        """The requested details, by reader."""
        self.is_running = threading.Event()
        """Requests wait while it is clear, as they do at a paused node."""
        self.is_running.set()
        self._incarnation = 0
        node = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                node.is_running.wait()
                status = node.status if self.headers["authorization"] == f"Bearer {node.token}" else 403
                body = node._page(dict(parse_qsl(self.path.partition("?")[2]))) if status == 200 else b""
                self.send_response_only(status)
                self.end_headers()
                self.wfile.write(body)

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.port = self._server.server_port
        threading.Thread(target=self._server.serve_forever, args=(0.01,)).start()

    def close(self) -> None:
        self.is_running.set()
        self._server.shutdown()
        self._server.server_close()

    def new_reader(self) -> NodeLog:
        return NodeLog(self.name, "127.0.0.1", self.port, None, self.token)

    def log(self, resource: str, *, age_s: float = 0.0, outcome: str = "ok") -> None:
        texts = dict.fromkeys(("connection", "user", "code", "denial", "message", "trace_id"), "")
        entry = LogEntry(
            time=time.time() - age_s,
            node=self.name,
            protocol=self.protocol,
            operation="Put",
            access="write",
            resources=[resource],
            has_more_resources=False,
            outcome=outcome,
            status=0,
            duration_s=0.0,
            **texts,
        )
        self.entries.append(entry)

    def restart(self) -> None:
        self._incarnation += 1
        self.entries = []
        self.leases = {}

    def _page(self, query: dict[str, str]) -> bytes:
        end = len(self.entries)
        first = min(max(int(query.get("start", end)), self.overwritten), end)
        entries = self.entries[first : min(first + ENTRIES_PER_PAGE, end)]
        page = LogPage(
            incarnation=str(self._incarnation),
            protocols=self.operations,
            is_recording=bool(self.leases),
            first=first,
            end=end,
            entries=[msgspec.Raw(msgspec.json.encode(each)) for each in entries],
        )
        if float(query.get("record_s", 0)):
            self.leases[query["reader"]] = query.get("details", "")
        elif "record_s" in query:
            self.leases.pop(query["reader"], None)
        return msgspec.json.encode(page)
