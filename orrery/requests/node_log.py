"""Reads the request log of one node through its admin port."""

from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import urlencode

import msgspec

from cluster.deployment.topology import ClientCertificate
from cluster.pipeline.log_entry import LOG_PATH, LogEntry, LogPage
from plugin.admin_client import Unreachable, admin_request
from runtime.terminal import print_error

TIMEOUT_S = 3.0
PAGES_PER_READ_MAX = 16
"""The number of pages after which a read returns, so that it ends even if the node logs faster than it is read."""

_decode_page = msgspec.json.Decoder(LogPage).decode
_decode_entry = msgspec.json.Decoder(LogEntry).decode


class Lease(NamedTuple):
    """A reader's request that a node records. The fields are the parameters of the admin page."""

    reader: str
    record_s: float
    details: str = ""


@dataclass(slots=True)
class NodeLog:
    """A reader's position in one node's log. Instances are equal if they have the same address and credentials."""

    name: str
    host: str
    port: int
    certificate: ClientCertificate | None
    token: str
    protocols: frozenset[str] = field(default=frozenset(), compare=False)
    """The protocols that the node has reported. A node that is starting reports only some."""
    was_recording: bool = field(default=False, compare=False)
    """Whether the node was recording when the last read began."""
    overwritten: int = field(default=0, compare=False)
    """The number of entries that the node overwrote before the last read could return them."""
    _incarnation: str = field(default="", compare=False)
    """The identifier of the process whose log was last read, or empty before the first read."""
    _next: int = field(default=0, compare=False)
    """The number of the next entry to read from that process."""

    def open(self) -> dict[str, list[str]]:
        """Returns the names of the node's operations, by protocol. Raises Unreachable."""
        page = self._fetch({})
        self.protocols = self.protocols.union(page.protocols)
        return page.protocols

    def read(self, lease: Lease | None = None) -> list[LogEntry]:
        """Returns the entries that have not been read yet, and takes or renews a lease. Raises Unreachable."""
        entries: list[LogEntry] = []
        self.overwritten = 0
        for number in range(PAGES_PER_READ_MAX):
            is_first_page = number == 0
            parameters: dict[str, object] = {"start": self._next}
            if lease and is_first_page:
                parameters |= lease._asdict()
            try:
                page = self._fetch(parameters)
            except Unreachable:
                if not entries:
                    raise
                break
            if is_first_page:
                self.was_recording = page.is_recording
            is_new_process = page.incarnation != self._incarnation
            self._incarnation = page.incarnation
            if is_new_process and self._next:  # The process has restarted, and numbers its entries from 0 again.
                self._next = 0
                continue
            self.overwritten += page.first - self._next
            entries += self._decode_entries(page)
            self._next = page.first + len(page.entries)
            if self._next >= page.end:
                break
        return entries

    def skip(self, lease: Lease) -> list[LogEntry]:
        """Takes a lease, and moves to the end of the log without reading. Returns no entries. Raises Unreachable."""
        page = self._fetch(lease._asdict())
        self._incarnation = page.incarnation
        self._next = page.end
        return []

    def renew(self, lease: Lease) -> None:
        """Takes, renews or ends a lease without reading. Raises Unreachable."""
        self._fetch(lease._asdict())

    def _decode_entries(self, page: LogPage) -> list[LogEntry]:
        """Returns a page's entries, and warns about those that it cannot decode, such as a newer release's."""
        entries = []
        for encoded in page.entries:
            with suppress(msgspec.DecodeError, UnicodeDecodeError):
                entries.append(_decode_entry(encoded))
        if count := len(page.entries) - len(entries):
            print_error(f"warning: {self.name}: skipped {count} of its entries, which cannot be decoded")
        return entries

    def _fetch(self, parameters: dict[str, object]) -> LogPage:
        target = f"{LOG_PATH}?{urlencode(parameters)}"
        status, body, _ = admin_request(self.host, self.port, target, TIMEOUT_S, tls=self.certificate, token=self.token)
        if status == 404:
            raise Unreachable("it runs a release without a request log")
        if status != 200:
            raise Unreachable(f"status {status}: {body[:200].decode(errors='replace').strip()}")
        try:
            return _decode_page(body)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Unreachable(f"the response is not a request log: {error}") from error
