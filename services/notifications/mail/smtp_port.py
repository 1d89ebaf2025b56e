"""The SMTP listener, with its operations and faults. The sessions are in `smtp_session.py`."""

import asyncio
import ssl
from collections import Counter
from collections.abc import Callable, Sequence
from typing import cast

from cluster.pipeline import FAILED, ClientRequest, Pipeline
from cluster.pipeline.core import UNKNOWN, FaultSupport, Operation
from cluster.pipeline.faults.rule import ERROR, FaultKind
from cluster.pipeline.permissions import WRITE
from cluster.stream.port import PortConnection, StreamPort
from net.rpc.response_budget import ResponseBudget
from runtime import Net
from runtime.open_files import connection_limit
from services.notifications.mail.inbox import Inbox
from services.notifications.permissions import INBOX

CONNECTIONS_MAX = 256
OTHER_COMMANDS = ("HELO", "EHLO", "STARTTLS", "AUTH", "RSET", "NOOP", "QUIT", "VRFY", "EXPN", "HELP")
FAULT_CODES = {
    "MAIL": ("451", "421", "452", "550"),
    "RCPT": ("450", "421", "451", "452", "550", "552"),
    "DATA": ("451", "421", "452", "552", "554"),
}
"""The commands of a mail transaction, with replies that RFC 5321 lists for them in section 4.3.2."""
FAULT_REPLIES = {
    "421": "421 4.3.2 Service not available, closing transmission channel",
    "450": "450 4.2.0 Mailbox unavailable",
    "451": "451 4.3.0 Local error in processing",
    "452": "452 4.3.1 Insufficient system storage",
    "550": "550 5.1.0 Mailbox unavailable",
    "552": "552 5.2.2 Exceeded storage allocation",
    "554": "554 5.0.0 Transaction failed",
}


class SmtpFaultSupport(FaultSupport):
    """The faults of mail transactions. An error reply means that no mail is delivered, so there is no `error-after`."""

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        return super().kinds(operation) if operation.name in FAULT_CODES else frozenset()

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        return FAULT_CODES.get(operation.name, ()) if kind == ERROR else ()

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        return request.operation.name == "DATA" or (request.operation.name, kind) == ("RCPT", ERROR)

    def is_idempotent(self, request: ClientRequest) -> bool:
        return request.operation.name != "DATA"


class _RejectedConnection(asyncio.Protocol):
    def __init__(self, reply: str) -> None:
        self._reply = reply

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.write(f"{self._reply}\r\n".encode())  # type: ignore[attr-defined]
        transport.close()


class SmtpPort(StreamPort[PortConnection]):
    """A listener that stores all mail in the inbox."""

    def __init__(
        self,
        net: Net,
        address: str,
        pipeline: Pipeline,
        inbox: Inbox,
        budget: ResponseBudget,
        new_session: Callable[["SmtpPort"], PortConnection],
        tls: ssl.SSLContext | None = None,
        *,
        requires_tls: bool = False,
        offers_auth: bool = True,
    ) -> None:
        """Creates the port. With `tls`, it offers STARTTLS."""
        protocol = pipeline.protocol("smtp")
        super().__init__(net, address, protocol)
        self._new_session = new_session
        self.pipeline = pipeline
        self.inbox = inbox
        self.budget = budget
        self.tls = tls
        self.requires_tls = requires_tls
        self.offers_auth = offers_auth
        protocol.fault_support = SmtpFaultSupport()
        self.operations = {name: protocol.operation(name) for name in (*OTHER_COMMANDS, UNKNOWN)}
        write = WRITE.on(lambda _: None, INBOX)
        self.operations |= {name: protocol.operation(name, write, is_write=name == "DATA") for name in FAULT_CODES}
        self.counts = Counter[str]()
        """The statistics of the port, by their names in Mailpit's API."""

    def accept(self) -> asyncio.Protocol:
        if len(self.connections) >= connection_limit(CONNECTIONS_MAX):
            return _RejectedConnection("421 4.3.2 Too many connections")
        injector = self.pipeline.fault_injector
        if injector is not None:
            greeting = ClientRequest(self.operations[UNKNOWN], "")
            if injector.refuses_connection(greeting):
                greeting.set_error("421", "the connection was rejected")
                greeting.finish(FAILED)
                return _RejectedConnection(FAULT_REPLIES["421"])
        session = self._new_session(self)
        self.connections[session] = None
        return cast(asyncio.Protocol, session)
