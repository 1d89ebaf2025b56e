"""A PostgreSQL client for the console. It returns values in the server's text format, and uses bounded memory.

asyncpg is no alternative. It buffers whole rows, which can have a gigabyte, converts values to Python types that lose
precision, and falls back to the passwords in the environment and in `~/.pgpass`.

psycopg is not a base dependency, because it would affect an application in the same environment. Django prefers it to
psycopg2 once it is installed, and a later change of its version without that of psycopg-binary breaks its import.
"""

import asyncio
import hashlib
import hmac
import secrets
import ssl
import stringprep
import struct
import unicodedata
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field

from msgspec import Struct

from net.bearer import INTERNAL_CLIENT
from plugin.page_calls import Value
from plugin.query_results import CELL_BYTES_MAX, ROWS_MAX, ResultRows, cell_bytes_max
from services.postgres.proxy import messages as m
from services.postgres.proxy.messages import encode_message

COPY_ROWS_MAX = 100_000
"""The most rows of `COPY TO STDOUT`. The server cannot skip them, so each costs the console's CPU time."""
NOTICES_MAX = 20
NOTICE_CHARACTERS_MAX = 1000
CANCEL_TIMEOUT_S = 2.0
SCRAM_ITERATIONS_MAX = 1_000_000
_PROTOCOL_VERSION = (3 << 16).to_bytes(4)
_AUTHENTICATED = 0
_MD5 = 5
_SASL = 10
_SASL_CONTINUE = 11
_SASL_FINAL = 12
_STARTUP = b""
"""The type of the messages that can start a connection, which have no type byte."""
_BIND = b"B"
_DESCRIBE = b"D"
_EXECUTE = b"E"
_FLUSH = b"H"
_PARSE = b"P"
_PASSWORD = b"p"
_SYNC = b"S"
_TERMINATE = b"X"
_READY_FOR_QUERY = b"Z"
_EMPTY_LIST = bytes(2)
"""A 16-bit count of zero, for a list of parameter types or format codes."""
_ROW_MISMATCH = "a row does not match its length or the columns"
_PORTAL = "orrery_console"
_COLUMN = struct.Struct(">IhIhih")
_PROHIBITED_TABLES = (
    stringprep.in_table_a1,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
)


class Login(Struct, frozen=True):
    """The database login that the user has entered."""

    user: str
    password: str
    database: str


class ServerError(Exception):
    """The server has rejected a login or a statement."""

    def __init__(self, body: bytes) -> None:
        fields = _parse_fields(body)
        self.sqlstate = fields.get("C", "")
        labels = {"D": "DETAIL", "H": "HINT", "P": "POSITION"}
        details = (f"{label}: {fields[code]}" for code, label in labels.items() if code in fields)
        super().__init__("\n".join([f"{fields.get('M', '')} (SQLSTATE {self.sqlstate})", *details]))


@dataclass(slots=True)
class Result(ResultRows):
    """The first rows of a statement's result."""

    columns: list[tuple[str, int, int]] = field(default_factory=list)
    """The name, type OID and type modifier of each column."""
    tag: str = ""
    """The command tag, such as `DELETE 3`. It is empty if the statement was suspended."""
    is_cut: bool = False
    received_rows: int = 0
    """The number of rows that the server has sent, including the discarded ones."""
    notices: list[str] = field(default_factory=list)

    def add_notice(self, body: bytes) -> None:
        if len(self.notices) < NOTICES_MAX:
            fields = _parse_fields(body)
            text = f"{fields.get('S', '')}: {fields.get('M', '')}"
            if len(text) > NOTICE_CHARACTERS_MAX:
                text = text[:NOTICE_CHARACTERS_MAX] + "…"
            self.notices.append(text)
        else:
            self.notices[NOTICES_MAX:] = ["Further notices are omitted."]

    def texts(self) -> list[list[str]]:
        return [[cell.data.decode(errors="replace") if cell else "" for cell in row] for row in self.rows]


class TextClient:
    """One session. Its methods raise ServerError, OSError and EOFError, after which it must be closed.

    Statements share an implicit transaction, which `sync` commits and `close` rolls back. Unlike a transaction block,
    it allows its first statement to be VACUUM, CREATE INDEX CONCURRENTLY or a procedure that commits.
    """

    def __init__(self, host: str, port: int) -> None:
        self._address = host, port
        self._writer: asyncio.StreamWriter | None = None
        self._cancel_key = b""

    async def connect(self, login: Login, tls: ssl.SSLContext | None, timeout_s: float) -> None:
        """Starts a session in which each statement can run for `timeout_s`."""
        self._reader, self._writer = await asyncio.open_connection(*self._address)
        if tls is not None:
            self._send(_STARTUP, m.SSL_REQUEST)
            if await self._reader.read(2) != b"S":
                raise ConnectionError("the server declined TLS")
            host, _ = self._address
            await self._writer.start_tls(tls, server_hostname=host)
        settings = {"user": login.user, "database": login.database, "application_name": INTERNAL_CLIENT}
        settings |= {"client_encoding": "UTF8", "statement_timeout": str(round(timeout_s * 1000))}
        pairs = "".join(f"{name}\0{value}\0" for name, value in settings.items())
        self._send(_STARTUP, _PROTOCOL_VERSION + pairs.encode() + b"\0")
        with _reject_malformed():
            await self._authenticate(login)
            await self._read_result(_READY_FOR_QUERY)

    def close(self) -> None:
        if self._writer is not None:
            self._send(_TERMINATE)
            self._writer.close()

    async def cancel(self) -> None:
        """Asks the server to cancel the running statement, if there is one."""
        if self._cancel_key:
            with suppress(OSError):
                async with asyncio.timeout(CANCEL_TIMEOUT_S):
                    reader, writer = await asyncio.open_connection(*self._address)
                    with closing(writer):
                        writer.write(encode_message(_STARTUP, m.CANCEL_REQUEST + self._cancel_key))
                        await reader.read(1)

    async def execute(self, sql: str, parameters: Sequence[str] = ()) -> Result:
        """Runs one statement. The server suspends it once it exceeds ROWS_MAX."""
        self._bind("", sql, parameters)
        return await self._fetch("")

    async def execute_to_completion(self, sql: str) -> Result:
        """Runs one statement to its end. The server skips the rows that exceed ROWS_MAX. Call it once per session."""
        self._bind(_PORTAL, sql, ())
        result = await self._fetch(_PORTAL)
        is_suspended = not result.tag and result.received_rows
        if is_suspended:
            moved = await self.execute(f"MOVE FORWARD ALL IN {_PORTAL}")
            result.notices += moved.notices
            # The tag counts only the rows of the last fetch, which are none.
            result.tag = (await self._fetch(_PORTAL)).tag
            if result.tag.endswith(" 0"):
                total_rows = result.received_rows + int(moved.tag.removeprefix("MOVE "))
                result.tag = f"{result.tag.removesuffix(' 0')} {total_rows}"
        return result

    async def sync(self) -> list[str]:
        """Commits the implicit transaction, and returns the notices of the commit."""
        self._send(_SYNC)
        with _reject_malformed():
            result = await self._read_result(_READY_FOR_QUERY)
        return result.notices

    async def returns_rows(self, sql: str) -> bool:
        """Returns whether a statement has result columns, without running it."""
        self._parse(sql)
        self._send(_DESCRIBE, b"S\0")  # The unnamed statement.
        self._send(_FLUSH)
        with _reject_malformed():
            result = await self._read_result(b"Tn")  # RowDescription or NoData
        return bool(result.columns)

    def _parse(self, sql: str) -> None:
        """Prepares `sql` as the unnamed statement."""
        self._send(_PARSE, b"\0" + sql.encode() + b"\0" + _EMPTY_LIST)

    def _bind(self, portal: str, sql: str, parameters: Sequence[str]) -> None:
        values = len(parameters).to_bytes(2)
        for data in map(str.encode, parameters):
            values += len(data).to_bytes(4) + data
        self._parse(sql)
        names = portal.encode() + b"\0" + b"\0"  # The portal, and the unnamed statement.
        # Without format codes, the parameters and the results are text.
        self._send(_BIND, names + _EMPTY_LIST + values + _EMPTY_LIST)

    async def _fetch(self, portal: str) -> Result:
        self._send(_DESCRIBE, b"P" + portal.encode() + b"\0")
        self._send(_EXECUTE, portal.encode() + b"\0" + (ROWS_MAX + 1).to_bytes(4))
        self._send(_FLUSH)
        with _reject_malformed():
            return await self._read_result(b"CIs")  # CommandComplete, EmptyQueryResponse or PortalSuspended

    def _send(self, kind: bytes, body: bytes = b"") -> None:
        assert self._writer is not None
        self._writer.write(encode_message(kind, body))

    async def _read_header(self) -> tuple[int, int]:
        """Returns the type of the next message, and the size of its body."""
        kind, length = m.read_header(await self._reader.readexactly(5))
        if length < 4:
            raise ValueError("its length is less than 4")
        return kind, length - 4

    async def _read_head(self, size: int, kept_bytes_max: int = CELL_BYTES_MAX) -> bytes:
        """Reads `size` bytes, and returns at most the first `kept_bytes_max`."""
        head = await self._reader.readexactly(min(size, kept_bytes_max))
        for start in range(len(head), size, CELL_BYTES_MAX):
            await self._reader.readexactly(min(CELL_BYTES_MAX, size - start))
        return head

    async def _read_result(self, last_kinds: bytes) -> Result:
        """Reads messages up to one of the types `last_kinds`. It discards the rows that exceed the limits."""
        result = Result()
        while True:
            kind, size = await self._read_header()
            if kind in b"Dd":  # DataRow or CopyData
                await self._read_row(result, size, is_copy=kind in b"d")
                continue
            body = await self._read_head(size)
            match chr(kind):
                case "T":  # RowDescription
                    result.columns = _parse_columns(body)
                case "H":  # CopyOutResponse
                    result.columns = [("COPY data", 0, -1)]
                case "G":  # CopyInResponse
                    raise ServerError(b"C0A000\0MCOPY FROM STDIN is not supported in the console; use psql")
                case "C":  # CommandComplete
                    result.tag = body[:-1].decode()
                case "N":  # NoticeResponse
                    result.add_notice(body)
                case "K":  # BackendKeyData
                    self._cancel_key = body
                case "E":  # ErrorResponse
                    raise ServerError(body)
            if kind in last_kinds:
                return result

    async def _read_row(self, result: Result, size: int, *, is_copy: bool) -> None:
        result.received_rows += 1
        if result.received_rows > COPY_ROWS_MAX:
            raise ServerError(b"C54000\0MCOPY TO STDOUT is limited to %d rows in the console; use psql" % COPY_ROWS_MAX)
        result.is_cut = result.is_full
        if result.is_cut:
            await self._read_head(size, 0)
            return
        if is_copy:
            row: list[Value | None] = [Value(await self._read_head(size, cell_bytes_max(1)), size)]
        else:
            row = await self._read_cells(size)
        if len(row) != len(result.columns):
            raise ValueError(_ROW_MISMATCH)
        result.add_row(row)

    async def _read_cells(self, size: int) -> list[Value | None]:
        """Reads the body of a DataRow, which has `size` bytes."""
        count = int.from_bytes(await self._reader.readexactly(2))
        unread = size - 2
        cells: list[Value | None] = []
        for _ in range(count):
            length = int.from_bytes(await self._reader.readexactly(4), signed=True)
            unread -= 4 + max(length, 0)
            if unread < 0:
                break
            if length < 0:  # NULL
                cells.append(None)
            else:
                cells.append(Value(await self._read_head(length, cell_bytes_max(count)), length))
        if unread:
            raise ValueError(_ROW_MISMATCH)
        return cells

    async def _read_authentication(self, *expected: int) -> tuple[int, bytes]:
        kind, size = await self._read_header()
        body = await self._read_head(size)
        if kind == m.ERROR_RESPONSE:
            raise ServerError(body)
        code = int.from_bytes(body[:4])
        if kind not in b"R" or code not in expected:
            raise ConnectionError("the server does not verify the password with SCRAM or MD5")
        return code, body[4:]

    async def _authenticate(self, login: Login) -> None:
        """Rejects a server that admits the session without a password, because it would trust any visitor."""
        code, salt = await self._read_authentication(_MD5, _SASL)
        if code == _MD5:
            stored = hashlib.md5((login.password + login.user).encode()).hexdigest()  # noqa: S324
            salted = hashlib.md5(stored.encode() + salt).hexdigest()  # noqa: S324
            self._send(_PASSWORD, b"md5%b\0" % salted.encode())
        else:
            await self._exchange_scram(login.password)
        await self._read_authentication(_AUTHENTICATED)

    async def _exchange_scram(self, password: str) -> None:
        """Runs the client's side of SCRAM-SHA-256 (RFC 5802), without channel binding."""
        nonce = secrets.token_hex(18).encode()
        first = b"n=,r=" + nonce
        message = b"n,," + first  # The GS2 header declines channel binding.
        self._send(_PASSWORD, b"SCRAM-SHA-256\0" + len(message).to_bytes(4) + message)
        _, challenge = await self._read_authentication(_SASL_CONTINUE)
        fields = {attribute[:1]: attribute[2:] for attribute in challenge.split(b",")}
        iterations = int(fields[b"i"])
        if not fields[b"r"].startswith(nonce) or iterations > SCRAM_ITERATIONS_MAX:
            raise ConnectionError("the server's SCRAM challenge has a wrong nonce or too many iterations")
        prepared = _saslprep(password).encode()
        salt = b64decode(fields[b"s"])
        salted = await asyncio.to_thread(hashlib.pbkdf2_hmac, "sha256", prepared, salt, iterations)
        final = b"c=biws,r=" + fields[b"r"]  # `biws` is the GS2 header in base64.
        transcript = b",".join((first, challenge, final))
        key = hmac.digest(salted, b"Client Key", "sha256")
        signature = hmac.digest(hashlib.sha256(key).digest(), transcript, "sha256")
        proof = bytes(a ^ b for a, b in zip(key, signature, strict=True))
        self._send(_PASSWORD, final + b",p=" + b64encode(proof))
        server_key = hmac.digest(salted, b"Server Key", "sha256")
        server_signature = hmac.digest(server_key, transcript, "sha256")
        _, verifier = await self._read_authentication(_SASL_FINAL)
        if not hmac.compare_digest(verifier, b"v=" + b64encode(server_signature)):
            raise ConnectionError("the server's SCRAM signature is wrong")


@contextmanager
def _reject_malformed() -> Iterator[None]:
    """Converts the errors of parsing to ConnectionError."""
    try:
        yield
    except (ValueError, KeyError, struct.error) as error:
        raise ConnectionError(f"the server sent a malformed message: {error!r:.200}") from error


def _parse_fields(body: bytes) -> dict[str, str]:
    """Returns the fields of an ErrorResponse or NoticeResponse, by their codes."""
    return {entry[:1]: entry[1:] for entry in body.decode(errors="replace").split("\0")}


def _parse_columns(body: bytes) -> list[tuple[str, int, int]]:
    columns = []
    start = 2
    for _ in range(int.from_bytes(body[:2])):
        end = body.index(0, start)
        _, _, type_oid, _, modifier, _ = _COLUMN.unpack_from(body, end + 1)
        columns.append((body[start:end].decode(errors="replace"), type_oid, modifier))
        start = end + 1 + _COLUMN.size
    return columns


def _saslprep(password: str) -> str:
    """Normalizes a password (RFC 4013). As in PostgreSQL, a password that the profile prohibits is used unchanged."""
    mapped = "".join(map(_map_character, password))
    if not mapped or any(map(_is_prohibited, mapped)):
        return password
    if any(map(stringprep.in_table_d1, mapped)):  # Right-to-left text must be so from its start to its end.
        has_left_to_right = any(map(stringprep.in_table_d2, mapped))
        is_enclosed = stringprep.in_table_d1(mapped[0]) and stringprep.in_table_d1(mapped[-1])
        if has_left_to_right or not is_enclosed:
            return password
    return unicodedata.normalize("NFKC", mapped)


def _map_character(character: str) -> str:
    if stringprep.in_table_c12(character):  # A space that is not ASCII.
        return " "
    if stringprep.in_table_b1(character):  # Mapped to nothing.
        return ""
    return character


def _is_prohibited(character: str) -> bool:
    return any(contains(character) for contains in _PROHIBITED_TABLES)
