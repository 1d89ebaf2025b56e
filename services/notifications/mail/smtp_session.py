"""One SMTP connection. aiosmtpd parses the commands, and each of them is a request in the pipeline.

DATA is read here, because the library rejects long lines, keeps an object for each line, and has no memory budget.
"""

import asyncio
import logging
import re
from base64 import b64encode
from collections.abc import Awaitable, Callable, Sequence
from functools import partial, wraps
from io import BytesIO
from typing import TYPE_CHECKING, NamedTuple, cast

from aiosmtpd.smtp import SMTP, AuthResult, Envelope, LoginPassword, Session, TLSSetupException, syntax

from cluster.pipeline import AccessDenied, ClientRequest
from cluster.pipeline.caller import DenialReason
from cluster.pipeline.core import UNKNOWN
from cluster.pipeline.faults.effects import InjectedDrop, InjectedError, inject
from cluster.pipeline.outcomes import CANCELLED, DENIED, FAILED, OK, REJECTED
from cluster.replica import ReplicaError
from net.http.address import join_address
from net.rpc.response_budget import SMALL_RESPONSE_BYTES
from net.security.tls import peer_common_name
from runtime.pacing import CooperativeYielder
from services.notifications.mail.config import MESSAGE_BYTES_MAX
from services.notifications.mail.envelope import parse_path
from services.notifications.mail.inbox import DiskFull
from services.notifications.mail.smtp_port import FAULT_REPLIES

if TYPE_CHECKING:
    from cluster.users.access import Principal
    from services.notifications.mail.smtp_port import SmtpPort

RECIPIENTS_MAX = 1000
RECIPIENT_CHARACTERS_MAX = 128_000
REPLY_CHARACTERS_MAX = 500
COMMAND_BYTES_MAX = 1000
AUTH_BYTES_MAX = 12_288
"""The length of a line that RFC 4954 considers sufficient for authentication."""
IDLE_S_MAX = 300.0
"""The time from the start of one command to the next, including the transfer of a message."""

_END_OF_DATA = b"\r\n.\r\n"
_TAIL_BYTES = len(_END_OF_DATA)
_LOGIN_BYTES_MAX = 256
_IGNORED_PARAMETERS = ("AUTH=", "RET=", "ENVID=", "NOTIFY=", "ORCPT=")
"""The parameters of RFC 4954, section 5, and of delivery status notifications, which some clients always send."""
_STUFFED_PERIOD = re.compile(rb"\.(?:(?<=\r\n\.)|(?<=[^\r]\n\.\.))")
"""A period that the client has added. After a bare LF, smtplib doubles a period, but curl sends it unchanged."""

_log = logging.getLogger(__name__)
logging.getLogger("mail.log").disabled = True  # The library logs every command, and warns about clients' mistakes.


class _Login(NamedTuple):
    name: str = ""
    principal: "Principal | None" = None


class _CommandLimits(dict[str, int]):
    """The length limits of one session. The library's own table is shared, and grows with each unknown command."""

    def __missing__(self, command: str) -> int:
        return AUTH_BYTES_MAX if command == "AUTH" else COMMAND_BYTES_MAX


class SmtpSession(SMTP):
    """A session, which is also the library's handler."""

    line_length_limit = AUTH_BYTES_MAX
    command_size_limit = COMMAND_BYTES_MAX
    # Some clients compare these challenges.
    AuthLoginUsernameChallenge = "Username:"
    AuthLoginPasswordChallenge = "Password:"
    is_internal = False
    session: Session
    envelope: Envelope
    transport: asyncio.Transport | None

    def __init__(self, port: "SmtpPort") -> None:
        self.command_size_limits = _CommandLimits()
        has_users = port.pipeline.authenticator is not None
        super().__init__(
            self,
            data_size_limit=MESSAGE_BYTES_MAX,
            enable_SMTPUTF8=True,
            hostname="orrery",
            ident="ESMTP",
            tls_context=port.tls,
            require_starttls=port.requires_tls,
            timeout=IDLE_S_MAX,
            auth_require_tls=port.requires_tls,
            auth_exclude_mechanism=["CRAM-MD5"] if has_users else [],  # A stored password hash cannot verify it.
            authenticator=lambda *arguments: AuthResult(success=True, auth_data=arguments[-1]),
            loop=asyncio.get_running_loop(),
        )
        self._port = port
        self._request: ClientRequest | None = None
        """The request of the command in progress, or None between commands."""
        self._reply = ""
        """The last reply to the current command."""
        self._close_reason = ""
        """The reason for closing the connection once it is idle; empty unless that was requested."""
        self._finishes_transaction = False
        """Whether the requested close waits for the end of the mail transaction in progress."""
        self._held_bytes = 0
        """The bytes of message data that are charged to the memory budget."""
        self._has_eof = False
        """Whether the client has half-closed a connection without TLS."""
        self._closed: asyncio.Future[None] = self.loop.create_future()
        self._smtp_methods = {name: self._as_request(name, method) for name, method in self._smtp_methods.items()}

    # The connection

    def connection_lost(self, error: Exception | None) -> None:
        self._port.remove_connection(self)
        if not self._closed.done():
            self._closed.set_result(None)
        super().connection_lost(error)
        # A cancelled task keeps its frames, which hold the message and this session. The library can cancel it again.
        self._handler_coroutine = cast("asyncio.Task[None]", self.loop.create_future())

    def eof_received(self) -> bool | None:
        """Keeps executing the commands that a client has sent before a half-close."""
        if self._original_transport is not None:  # The library sets it when TLS starts.
            return super().eof_received()
        self._has_eof = True
        return asyncio.StreamReaderProtocol.eof_received(self)

    def drain(self) -> None:
        """Closes the connection with status 421 after the current command."""
        self._close_reason = "This node has lost its quorum"
        self._finishes_transaction = False
        self._close_if_idle()

    def shut_down(self) -> asyncio.Future[None]:
        """Closes the connection with status 421 after the current mail transaction."""
        self._close_reason = "This node is shutting down"
        self._finishes_transaction = True
        self._close_if_idle()
        return self._closed

    def _close_if_idle(self) -> None:
        if not self._close_reason or self._request is not None or self.transport is None:
            return
        awaits_transaction = self._finishes_transaction and self.envelope.mail_from
        if not awaits_transaction:
            self._close(f"421 4.3.2 {self._close_reason}; connect again\r\n")

    def abort(self) -> None:
        # A TLS transport cannot be aborted after the library has closed it twice.
        transport = self._original_transport or self.transport
        if transport is not None:
            cast(asyncio.Transport, transport).abort()

    def _close(self, reply: str = "") -> None:
        if self.transport is None or self.transport.is_closing():
            return
        self.transport.write(reply.encode())
        if self.transport.get_write_buffer_size():  # `close` would wait for a client that does not read.
            self.transport.abort()
        else:
            self.transport.close()

    def _timeout_cb(self) -> None:
        self._close("421 4.4.2 Timeout exceeded\r\n")
        self.abort()

    async def push(self, status: str | bytes) -> None:
        await asyncio.sleep(0)  # A client can send thousands of commands at once.
        if self.transport is None or self.transport.is_closing():
            raise asyncio.CancelledError
        reply = status if isinstance(status, str) else status.decode()
        lines = reply.encode(errors="replace").decode().splitlines()
        self._reply = " ".join(lines)[:REPLY_CHARACTERS_MAX]
        if self._request is None and reply.startswith(("4", "5")):
            self._finish(ClientRequest(self._port.operations[UNKNOWN], self._peer()))
        await super().push(self._reply)
        if reply.startswith("421"):
            self._close()
        elif self._has_eof and reply.startswith("220 Ready"):  # The handshake would wait until its timeout.
            self._close()
            raise asyncio.CancelledError

    async def handle_exception(self, error: Exception) -> str:
        if isinstance(error, asyncio.IncompleteReadError | TLSSetupException | OSError):
            self._close()
        else:
            _log.error("an SMTP command failed", exc_info=error)
        return "421 4.3.0 Internal error; see the node's log"

    @syntax("HELO [hostname]")
    async def smtp_HELO(self, hostname: str) -> None:
        await super().smtp_HELO(hostname or "unknown")
        self.session.extended_smtp = True  # As in Mailpit, AUTH and parameters do not require EHLO.

    @syntax("EHLO [hostname]")
    async def smtp_EHLO(self, hostname: str) -> None:
        await super().smtp_EHLO(hostname or "unknown")

    async def handle_EHLO(
        self, _: SMTP, session: Session, envelope: Envelope, name: str, lines: list[str]
    ) -> list[str]:
        """Returns the reply. It omits CRAM-MD5, because clients such as smtplib would prefer it to PLAIN."""
        session.host_name = name
        reply = []
        for line in lines:
            if not line.startswith("250-AUTH"):
                reply.append(line)
            elif self._port.offers_auth:
                reply.append(line.replace(" CRAM-MD5", ""))
        return reply

    @syntax("STARTTLS", when="tls_context")
    async def smtp_STARTTLS(self, arg: str) -> None:
        if self._original_transport is None:
            await super().smtp_STARTTLS(arg)
        else:  # The library would start TLS inside TLS.
            await self.push("503 5.5.1 TLS is already active")

    def _peer(self) -> str:
        if not self.session.peer:
            return ""
        host, port = cast("tuple[str, int]", self.session.peer)[:2]
        return join_address(host, port)

    # Requests

    def _as_request(self, name: str, method: Callable[[str], Awaitable[None]]) -> Callable[[str], Awaitable[None]]:
        @wraps(method)
        async def run(argument: str) -> None:
            operation = self._port.operations.get(name) or self._port.operations[UNKNOWN]
            request = ClientRequest(operation, self._peer())
            self._request = request
            self._reply = ""
            if self._login.principal is not None:
                request.identify(self._login.principal)
            try:
                await method(argument)
            finally:
                self._request = None
                self._finish(request)
            self._close_if_idle()

        return run

    def _finish(self, request: ClientRequest) -> None:
        code = self._reply[:3]
        if code.startswith("2"):
            request.finish(OK)
            return
        if not code.startswith(("4", "5")):  # The command ended without its final reply.
            request.finish(CANCELLED)
            return
        request.set_error(code, self._reply[4:])
        if request.denial:
            request.finish(DENIED)
        elif code.startswith("4"):
            request.finish(FAILED)
        else:
            request.finish(REJECTED)

    async def _serve(self, addresses: Sequence[str], execute: Callable[[], Awaitable[str]]) -> str:
        """Authorizes a command of a mail transaction, executes it with its fault, and returns the reply."""
        request = self._request
        pipeline = self._port.pipeline
        assert request is not None, "the library calls its hooks during a command"
        assert self.transport is not None, "the loss of the connection cancels the command"
        try:
            for address in addresses:
                request.add_resource(address)
            if pipeline.authenticator is not None and request.principal is None:
                await pipeline.authenticator.identify(request, "", peer_common_name(self.transport))
            request.admit_again()
            fault = None
            if pipeline.fault_injector is not None:
                fault = await pipeline.fault_injector.choose(request)
            if fault is None:
                return await execute()
            return await inject(request, fault, execute, self._record_reply, self._held_bytes)
        except InjectedError as error:
            return FAULT_REPLIES[error.code]
        except InjectedDrop:
            self._close()
            return self._reply
        except AccessDenied as denial:
            code = 550 if denial.reason is DenialReason.MISSING_GRANT else 530
            return f"{code} 5.7.0 {str(denial).capitalize()}"

    def _record_reply(self, reply: str) -> bool:
        self._reply = reply
        return reply.startswith("2")

    # Authentication

    @property
    def _login(self) -> _Login:
        """The login of the library's session, which STARTTLS replaces."""
        return getattr(self.session, "auth_data", None) or _Login()

    @syntax("AUTH <mechanism>")
    async def smtp_AUTH(self, arg: str) -> None:
        mechanism, space, rest = (arg or "").strip().partition(" ")
        await super().smtp_AUTH(mechanism.upper() + space + rest)

    async def auth_PLAIN(self, _: object, args: list[str]) -> AuthResult:
        return await self._log_in(super().auth_PLAIN(self, args))

    async def auth_LOGIN(self, _: object, args: list[str]) -> AuthResult:
        return await self._log_in(super().auth_LOGIN(self, args))

    async def auth_CRAM__MD5(self, _: object, args: list[str]) -> AuthResult:
        return await self._log_in(self._exchange_digest())

    async def _exchange_digest(self) -> AuthResult:
        """Performs the exchange of RFC 2195. Only a cluster without users allows it, so any digest is accepted."""
        nonce = self._port.inbox.random.bytes(8).hex()
        response = await self.challenge_auth(f"<{nonce}@{self.hostname}>")
        if not isinstance(response, bytes):  # The library has sent the error reply.
            return AuthResult(success=False)
        name, _, digest = response.rpartition(b" ")
        return AuthResult(success=True, auth_data=LoginPassword(name, digest))

    async def _log_in(self, exchange: Awaitable[AuthResult]) -> AuthResult:
        """Verifies the credentials of an exchange. The library stores the result's data in its session."""
        try:
            result = await exchange
            credentials = result.auth_data
            request = self._request
        except ValueError:
            return AuthResult(success=False, handled=False, message="500 5.5.6 Authentication line is too long")
        if credentials is None or request is None:
            return AuthResult(success=False)
        if (authenticator := self._port.pipeline.authenticator) is not None:
            basic_credentials = b64encode(b":".join(credentials)).decode()
            try:
                await authenticator.identify(request, f"Basic {basic_credentials}", "")
            except AccessDenied as denial:
                message = "454 4.7.0 Too many logins" if denial.reason is DenialReason.THROTTLED else None
                return AuthResult(success=False, handled=False, message=message)
        name = credentials.login[:_LOGIN_BYTES_MAX].decode(errors="replace")
        return AuthResult(success=True, auth_data=_Login(name, request.principal))

    # Mail transactions

    def _getaddr(self, arg: str) -> tuple[str | None, str | None]:
        path = arg[:COMMAND_BYTES_MAX].encode(errors="replace").decode()
        return parse_path(path) or (None, None)

    def _getparams(self, params: Sequence[str]) -> dict[str, str | bool] | None:
        params = [parameter for parameter in params if not parameter.startswith(_IGNORED_PARAMETERS)]
        return super()._getparams(params) if all(map(str.isascii, params)) else None  # It fails on sizes such as "²".

    async def handle_MAIL(self, _: SMTP, session: Session, envelope: Envelope, address: str, options: object) -> str:
        async def execute() -> str:
            envelope.mail_from = address
            return "250 2.1.0 OK"

        return await self._serve([address], execute)

    async def handle_RCPT(self, _: SMTP, session: Session, envelope: Envelope, address: str, options: object) -> str:
        async def execute() -> str:
            envelope.rcpt_tos.append(address)
            return "250 2.1.5 OK"

        if address == "<>":
            return "501 5.1.3 A recipient cannot be empty"
        if len(envelope.rcpt_tos) >= RECIPIENTS_MAX:
            return f"452 4.5.3 A message can have at most {RECIPIENTS_MAX} recipients"
        if sum(map(len, envelope.rcpt_tos)) >= RECIPIENT_CHARACTERS_MAX:
            return f"452 4.5.3 The recipients of a message can have at most {RECIPIENT_CHARACTERS_MAX} characters"
        return await self._serve([address], execute)

    @syntax("DATA")
    async def smtp_DATA(self, arg: str) -> None:
        envelope = self.envelope
        if arg:
            await self.push("501 5.5.4 Syntax: DATA")
            return
        if not envelope.rcpt_tos:
            await self.push("503 5.5.1 Need RCPT command")
            return
        await self.push("354 End data with <CR><LF>.<CR><LF>")
        try:
            with BytesIO() as content:  # The reader keeps the traceback of a connection error.
                reply = await self._read_message(content)
            if isinstance(reply, bytes):
                self._reset_timeout()  # The reply to a timeout says that nothing was stored.
                reply = await self._serve(envelope.rcpt_tos, partial(self._store, self._request, envelope, reply))
        finally:
            self._hold(0)
        self.envelope = Envelope()
        if not reply.startswith("2"):
            self._port.counts["SMTPRejected"] += 1
        await self.push(reply)

    def _hold(self, size: int) -> None:
        """Sets the number of bytes that the session takes from the memory budget."""
        self._port.budget.charge(size)
        self._port.budget.release(self._held_bytes)
        self._held_bytes = size

    async def _read_message(self, content: BytesIO) -> bytes | str:
        """Reads up to the end of the data. Returns the message without dot-stuffing, or the reply that rejects it."""
        tail = b"\r\n"
        rejection = ""
        yielder = CooperativeYielder()
        while tail != _END_OF_DATA:
            try:
                piece = await self._reader.readuntil(b".\r\n")
            except asyncio.LimitOverrunError as overrun:
                piece = await self._reader.read(overrun.consumed)
            if not rejection:
                # The tail shows whether the piece starts a line. It has already been written.
                written = len(_STUFFED_PERIOD.sub(b"", tail))
                unstuffed = _STUFFED_PERIOD.sub(b"", tail + piece)
                content.write(unstuffed[written:])
                self._hold(content.tell())
                rejection = self._size_rejection()
                if rejection:
                    content.close()
                    self._hold(0)
            tail = (tail + piece[-_TAIL_BYTES:])[-_TAIL_BYTES:]
            await yielder.record_work(10 + len(piece) // 50)
        if rejection:
            return rejection
        content.truncate(content.tell() - 2)  # Remove the CRLF of the final line. Unstuffing has removed its period.
        return content.getvalue()

    def _size_rejection(self) -> str:
        """Returns the reply that rejects the data read so far, or an empty string."""
        data_bytes_max = MESSAGE_BYTES_MAX + 2  # The data ends with two bytes that are not part of the message.
        if self._held_bytes > data_bytes_max:
            return f"552 5.3.4 Message size exceeds the limit of {MESSAGE_BYTES_MAX} bytes"
        budget = self._port.budget
        is_memory_low = budget.held > max(budget.bytes_max // 2, data_bytes_max)
        if is_memory_low and self._held_bytes > SMALL_RESPONSE_BYTES:
            return "452 4.3.1 The server is handling too many large messages; try again later"
        return ""

    async def _store(self, request: ClientRequest | None, envelope: Envelope, raw: bytes) -> str:
        sender = envelope.mail_from or ""
        if sender == "<>":
            sender = ""
        user = self._login.name
        if not user and request is not None:  # A certificate identifies a user without a login.
            user = request.user
        try:
            mail_id = await self._port.inbox.add(raw, sender, envelope.rcpt_tos, user=user)
        except DiskFull as error:
            return f"452 4.3.1 The message was not stored: {error}"
        except ReplicaError as error:
            if error.definite:  # After 451, a client would take the closing 421 for the reply to its RSET.
                code = 421 if self._close_reason else 451
                return f"{code} 4.3.0 The message was not stored: {error}"
            return f"421 4.3.0 The message may or may not have been stored: {error}"
        self._port.counts.update(SMTPAccepted=1, SMTPAcceptedSize=len(raw))
        return f"250 2.0.0 Ok: queued as {mail_id}"  # PHPMailer finds the ID only in this spelling.
