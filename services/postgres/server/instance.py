"""A node's PostgreSQL instance: its data, its programs and the node's connections to it."""

import asyncio
import logging
import os
import re
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import asyncpg
from asyncpg.connect_utils import SessionAttribute

from cluster.external.directory import DATA, read_server_file
from cluster.external.initial_cache import archive_path
from cluster.external.server import ExternalServer, ServerError
from net.security.tls import TlsSection
from runtime.platform import is_fsync_disabled
from services.postgres.config import PostgresSection
from services.postgres.server.installation import find_installation
from services.postgres.server.locales import default_locale, icu_fallback, provide_locales, required_locales
from services.postgres.server.parameters import INITDB_FILE, UNLOGGED_EXPORTS, UNRECORDED_SESSION, format_password_entry
from services.postgres.server.progress import Progress

QUERY_S_MAX = 5.0
CREATE_DATABASE_S_MAX = 12 * QUERY_S_MAX
CONNECTION_ERRORS = (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)
_LOG_LINE = re.compile(r"(?:\[(\d{1,10})\] )?([A-Z]{3,9})\d?: ")
_LOG_LEVELS = {"WARNING": logging.WARNING, "ERROR": logging.WARNING, "FATAL": logging.WARNING, "PANIC": logging.ERROR}
"""The log level of each severity. ERROR and FATAL end only a client's statement or session."""
_FIRST_SEVERITY = re.compile(r"^postgres: .*|[A-Z]{3,9}\d?:  .*")
_FATAL_ERROR = re.compile(r"(?:FATAL|PANIC):  (?!the database system is|terminating )|postgres: ")
"""A reason for a failed start. The exceptions end sessions in a normal start or stop."""
SHUT_DOWN = 1
_SHUTTING_DOWN = 3
_IN_PRODUCTION = 6
"""The states of a primary in pg_control (DBState). Only a primary has rows in unlogged tables."""
_STATE_BYTES = 4
_STATE_OFFSET = 16
_PASSWORD_SETTINGS = ("default_transaction_read_only=off", *UNRECORDED_SESSION)
_SESSION_SETTINGS = {
    **dict.fromkeys(("statement_timeout", "lock_timeout"), "0"),
    **dict.fromkeys(("idle_session_timeout", "idle_in_transaction_session_timeout"), "0"),
    **dict.fromkeys(("session_preload_libraries", "local_preload_libraries"), ""),
    "default_transaction_read_only": "off",
    "default_transaction_isolation": "read committed",
    "search_path": "pg_catalog",
    "role": "none",
    "client_encoding": "UTF8",  # With SQL_ASCII, Patroni's driver would return bytes instead of text.
}
_KEEP_INITDB_FILE = 'set -e; mv "$0/postgresql.conf" "$0/$1"; cp "$0/$1" "$0/postgresql.conf"'
"""Renames the file that initdb has synced, because a copy would not be durable."""

_log = logging.getLogger(__name__)


class Instance(ExternalServer):
    """One PostgreSQL server."""

    def __init__(self, section: PostgresSection, data_dir: str, tls: TlsSection) -> None:
        super().__init__(data_dir, section.os_user)
        self.section = section
        self._tls = tls
        self.port = int(section.server_listen.rpartition(":")[2])
        self.login = section.user, section.superuser_password
        """The name and password of the superuser as which the node connects."""
        self.database = "postgres"
        """The database to which the node connects, if it can."""
        self.progress = Progress()

    async def open(self, shared_directories: Sequence[str] = ()) -> None:
        if not self.section.superuser_password:
            raise ServerError("the superuser needs a password; set postgres.password or postgres.password_file")
        self.select_installation()
        self._plan_initdb()
        locales = self.node_dir / "locales"
        locales.mkdir(parents=True, exist_ok=True)
        await super().open([str(locales), *shared_directories])
        self.socket_path = f"{self.socket_dir}/.s.PGSQL.{self.port}"
        await self._provide_locales(locales)
        await self._set_connection_defaults()
        # The lock proves that no server uses this directory. The file may name any process, as in a copied directory.
        await self.run("rm", "-rf", f"{self.data}/postmaster.pid", f"{self.data}/{UNLOGGED_EXPORTS}")
        if self.has_data:  # The data may be that of a replicated member, which cannot create tablespaces.
            await self.run("sh", "-c", '[ ! -d "$0" ] || chmod u+w "$0"', f"{self.data}/pg_tblspc")
        await self._copy_tls_files()

    def _plan_initdb(self) -> None:
        """Determines the options of initdb, and the archive that caches its result while fsync is disabled."""
        self._initdb_options = ["--encoding=UTF8", f"--locale={default_locale()}", f"--username={self.section.user}"]
        self._initdb_options.append("--data-checksums")
        if is_fsync_disabled():
            self._initdb_options.append("--no-sync")
        self._initdb_options += [*self.section.initdb_options, "--auth=reject"]
        self._icu_fallback = icu_fallback(self.installation.major, self.section.initdb_options)
        inputs = [*self._initdb_options, self._icu_fallback]
        if is_fsync_disabled():
            initdb = self.installation.program("initdb")
            self._archive = archive_path("postgres", initdb, self.installation.version, inputs)

    async def _copy_tls_files(self) -> None:
        self.tls_parameters = {"ssl": "on" if self._tls.certificate_file else "off"}
        """The parameters with which the server presents the proxy's certificate, as channel binding requires."""
        for name, file in (("ssl_cert_file", self._tls.certificate_file), ("ssl_key_file", self._tls.key_file)):
            if file:
                text = await asyncio.to_thread(Path(file).read_text, encoding="utf-8")
                self.tls_parameters[name] = await self.write_file(name, text)

    def select_installation(self, major: int | None = None) -> None:
        """Selects the programs of the data's major version, or without data those of `major`. Raises ServerError."""
        try:
            self.installation = find_installation(self.section.bin_dir, self.node_dir, major)
        except ValueError as error:
            raise ServerError(str(error)) from None
        self.environment["PATH"] = os.pathsep.join([str(self.installation.bin_dir), os.defpath, *os.get_exec_path()])

    @property
    def has_data(self) -> bool:
        return (self.node_dir / DATA / "PG_VERSION").exists()

    @property
    def is_ready(self) -> bool:
        return b"\nready" in read_server_file(self.node_dir / DATA / "postmaster.pid")  # pg_ctl reads the same status.

    @property
    def control_state(self) -> int:
        """The state in pg_control, or 0 without data."""
        field = read_server_file(self.node_dir / DATA / "global" / "pg_control", _STATE_BYTES, _STATE_OFFSET)
        return int.from_bytes(field, sys.byteorder)

    @property
    def unsaved_pid(self) -> int:
        if self.control_state not in (_IN_PRODUCTION, _SHUTTING_DOWN):
            return 0
        first_line, _, _ = read_server_file(self.node_dir / DATA / "postmaster.pid").partition(b"\n")
        return int(first_line) if first_line.isdigit() else 0  # In single-user mode, the number is negative.

    @property
    def system_id(self) -> str:
        """The identifier that initdb gave the data, which clones share. It is empty without complete data."""
        first_field = read_server_file(self.node_dir / DATA / "global" / "pg_control", 8)
        identifier = int.from_bytes(first_field, sys.byteorder)
        return str(identifier) if identifier else ""

    @property
    def is_backup(self) -> bool:
        """Whether the data is a restored backup or a clone with which no server has started yet."""
        return (self.node_dir / DATA / "backup_label").exists()

    @property
    def wal_timeline(self) -> int:
        """The newest timeline of which the data has WAL, or 0. Even a diverged server has newer history files."""
        segments = (self.node_dir / DATA / "pg_wal").glob(24 * "[0-9A-F]")
        with suppress(OSError):
            return max((int(segment.name[:8], 16) for segment in segments), default=0)
        return 0

    async def _create_data(self, directory: str) -> None:
        """Runs initdb. The superuser has no password until `set_superuser`."""
        await self.run(self.installation.program("initdb"), *self._initdb_options, directory)
        if self._icu_fallback:
            await self.run_single_user(self._icu_fallback, "-D", directory)
        await self.run("sh", "-c", _KEEP_INITDB_FILE, directory, INITDB_FILE)

    async def set_superuser(self, *options: str) -> None:
        """Creates or updates `login`. The server must be stopped."""
        await self.run_single_user(superuser_sql(*self.login), *options)

    @property
    def _password_settings(self) -> tuple[str, ...]:
        encryption = self.section.parameter_values.get("password_encryption", "scram-sha-256")
        return (f"password_encryption={encryption}", *_PASSWORD_SETTINGS)

    async def run_single_user(self, script: str, *options: str) -> None:
        """Runs each line as a transaction in single-user mode, which needs no login. The server must be stopped."""
        overrides = ("exit_on_error=on", *self._password_settings)
        command = [self.installation.program("postgres"), "--single", "-D", self.data, *options]
        await self.run(*command, *(f"--{setting}" for setting in overrides), "template0", stdin=script)

    async def update_superuser(self) -> None:
        """Creates or updates `postgres.user` through a connection as `login`. The server must be the primary."""
        async with self.connect() as connection:
            statements = []
            for setting in self._password_settings:
                name, value = setting.split("=")
                statements.append(f"SET {name} = '{value}'")
            await connection.execute(";".join(statements))
            await connection.execute(superuser_sql(self.section.user, self.section.superuser_password))

    @asynccontextmanager
    async def connect(self) -> "AsyncIterator[asyncpg.Connection[asyncpg.Record]]":
        """Yields a superuser's connection. Keep it briefly: it blocks dropping or copying its database."""
        try:
            connection = await self.open_connection(self.database)
        except (asyncpg.InvalidCatalogNameError, asyncpg.ObjectNotInPrerequisiteStateError):
            connection = await self.open_connection("template1")
        try:
            yield connection
            await connection.close(timeout=QUERY_S_MAX)
        finally:
            connection.terminate()

    async def create_database(self) -> None:
        """Creates `postgres.database` if it is missing. The server must be the primary."""
        name = self.section.database_name
        async with self.connect() as connection:
            if not await connection.fetchval("SELECT true FROM pg_database WHERE datname = $1", name):
                statement = f"CREATE DATABASE {_quote_identifier(name)} OWNER {_quote_identifier(self.section.user)}"
                await connection.execute(statement, timeout=CREATE_DATABASE_S_MAX)

    async def _provide_locales(self, directory: Path) -> None:
        names = required_locales(self.node_dir, (*self.section.initdb_options, *self.section.parameters))
        if await asyncio.to_thread(provide_locales, names, directory):
            for variable in ("LOCPATH", "PATH"):
                paths = self.keeper.path(str(directory)), self.environment.get(variable)
                self.environment[variable] = os.pathsep.join(filter(None, paths))

    async def _set_connection_defaults(self) -> None:
        """Makes the server's own connections, such as those of dblink, log in to itself as the superuser by default.

        Trust or peer authentication would also admit the proxy's clients. dblink and postgres_fdw reject an ordinary
        role's connection unless the role supplies the password.
        """
        user = self.section.user
        entries = [
            format_password_entry(host, str(self.port), "*", user, self.section.superuser_password)
            for host in (self.socket_dir, "localhost", "127.0.0.1")
        ]
        file = await self.write_file("superuser.pgpass", "".join(entries), self.socket_dir)
        self.environment |= {"PGHOST": self.socket_dir, "PGPORT": str(self.port), "PGUSER": user, "PGPASSFILE": file}

    async def open_connection(
        self, database: str, query_s_max: float | None = QUERY_S_MAX
    ) -> "asyncpg.Connection[asyncpg.Record]":
        """Returns a superuser's connection, which the caller must close."""
        user, password = self.login
        # asyncpg takes each omitted argument from a PG* variable.
        return await asyncpg.connect(
            host=self.socket_dir,
            port=self.port,
            user=user,
            password=password,
            database=database,
            ssl=False,
            direct_tls=False,
            target_session_attrs=SessionAttribute.any,
            gsslib="gssapi",
            timeout=QUERY_S_MAX,
            command_timeout=query_s_max,
            server_settings={"application_name": "orrery", **session_settings(self.installation.major)},
        )

    def _log_line(self, line: str) -> None:
        match = _LOG_LINE.match(line)
        pid, severity = match.groups() if match else (None, "")
        text = line.removeprefix(f"[{pid}] ").removeprefix("LOG: ").strip()
        if not text:
            return
        self._last_lines.append(text)
        self.progress.observe_output(text)
        self.fatal_line = find_fatal_error(line) or self.fatal_line
        level = _LOG_LEVELS.get(severity, logging.INFO)
        _log.log(level, "%s", text, extra={"pid": int(pid)} if pid else None)


def session_settings(major: int) -> dict[str, str]:
    """Returns the settings of Orrery's own sessions, which override ALTER DATABASE, ALTER ROLE ALL and ALTER SYSTEM."""
    if major >= 17:
        return _SESSION_SETTINGS | {"transaction_timeout": "0"}
    return dict(_SESSION_SETTINGS)


def find_fatal_error(line: str) -> str:
    """Returns the fatal error after any `log_line_prefix`, or "". Text that another message quotes is ignored."""
    if line.startswith("\t"):  # The line continues a message.
        return ""
    match = _FIRST_SEVERITY.search(line)
    if match is None:
        return ""
    message = match[0]
    return message.strip() if _FATAL_ERROR.match(message) else ""


def _quote_identifier(name: str) -> str:
    """Returns a name as a quoted SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def _quote_literal(text: str) -> str:
    return "E'" + text.replace("\\", "\\\\").replace("'", "''").replace("\n", "\\n") + "'"


def superuser_sql(name: str, password: str) -> str:
    """Returns the statements that create or update a superuser, and the roles that share its SCRAM verifier."""
    role = _quote_identifier(name)
    create = f"BEGIN IF to_regrole({_quote_literal(role)}) IS NULL THEN CREATE ROLE {role}; END IF; END"
    alter = f"ALTER ROLE {role} SUPERUSER REPLICATION LOGIN PASSWORD {_quote_literal(password)} VALID UNTIL 'infinity'"
    verifier = f"(SELECT rolpassword FROM pg_authid WHERE rolname = {_quote_literal(name)})"  # noqa: S608
    remember = f"SELECT FROM set_config('orrery.verifier', {verifier}, true)"
    share = f"UPDATE pg_authid SET rolpassword = {verifier} WHERE rolpassword = current_setting('orrery.verifier')"  # noqa: S608
    # An MD5 verifier is valid only for its own role. In single-user mode, each line is a transaction.
    return f"DO {_quote_literal(create)};\n{remember}; {alter}; {share} AND {verifier} LIKE 'SCRAM%';\n"
