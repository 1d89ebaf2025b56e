"""Keeps ALTER SYSTEM from disabling a server.

If a start fails in an empty data directory with `postgresql.auto.conf`, and not without it, the node moves that file to
`postgresql.auto.conf.rejected.N`. With three members, it detects only invalid values and, from PostgreSQL 15, missing
libraries. A member also undoes changes of `synchronous_standby_names` and of the socket, authentication and TLS files.
It polls for them, so commits just after a reload may not wait for a replica.
"""

import logging
import os
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import count

from cluster.external.directory import DATA, HOME, read_server_file
from cluster.external.server import ServerError
from services.postgres.server.instance import Instance

FILE = "postgresql.auto.conf"
MEMBER_PARAMETERS = "synchronous_standby_names|unix_socket_directories|hba_file|ident_file|ssl|ssl_(cert|key)_file"
"""The parameters on which a replicated member depends, and which Patroni does not pass on the command line."""
_CREATE_STUB = """set -e; umask 077; rm -rf "$0"; mkdir -p "$0/global"; cd "$1"; shift
cp global/pg_control "$0/global"; cp PG_VERSION "$@" "$0"
"""

_log = logging.getLogger(__name__)


def _parameter_names(instance: Instance) -> list[str]:
    text = read_server_file(instance.node_dir / DATA / FILE, 1 << 16).decode(errors="replace")
    return re.findall(r"^([\w.]++) =", text, re.MULTILINE)


async def reset_member_parameters(instance: Instance) -> None:
    """Undoes ALTER SYSTEM for MEMBER_PARAMETERS on the running server."""
    managed = [name for name in _parameter_names(instance) if re.fullmatch(MEMBER_PARAMETERS, name)]
    for name in managed:
        async with instance.connect() as connection:
            await connection.execute(f"ALTER SYSTEM RESET {name}")
            await connection.execute("SELECT pg_reload_conf()")
        _log.warning("reset a parameter of ALTER SYSTEM that Orrery manages", extra={"parameter": name})


async def start_with_fallback(
    instance: Instance, options: Sequence[str], start: Callable[..., Awaitable[None]]
) -> None:
    """Calls `start` with the server's command. If FILE is the proven cause of a failure, moves it and tries again."""
    program = instance.installation.program("postgres")
    directory = instance.node_dir / HOME
    command = program, *options, "-D", instance.data
    try:
        await start(*command)
    except ServerError as error:
        if not _parameter_names(instance):
            raise
        if not await _reproduces_only_with_file(instance, [program, *options]):
            raise ServerError(f"{error}. The settings of ALTER SYSTEM are in {directory}/data/{FILE}") from error
        # The name is outside the data directory, whose files pg_rewind and a clone replace.
        candidates = (f"{FILE}.rejected.{number}" for number in count(1))
        name = next(candidate for candidate in candidates if not os.path.lexists(directory / candidate))
        await instance.run("mv", f"{instance.data}/{FILE}", f"{instance.home}/{name}")
        _log.error("moved the settings of ALTER SYSTEM to %s", directory / name, extra={"reason": str(error)})
        await start(*command)


async def _reproduces_only_with_file(instance: Instance, command: Sequence[str]) -> bool:
    """Returns whether the last fatal error recurs in a stub of the data directory with FILE, but not without it.

    The stub has no WAL, so a server reads its settings, loads libraries, allocates memory, and then exits. A trial with
    the real data would blame FILE for a transient failure, and would run without settings such as `archive_command`.
    """
    expected = instance.fatal_line
    stub = f"{instance.socket_dir}/stub"

    async def recurs_with(*files: str) -> bool:
        with suppress(ServerError):
            await instance.run("sh", "-c", _CREATE_STUB, stub, instance.data, *files)
            await instance.run(*command, "-D", stub, "--listen_addresses=")
        return instance.fatal_line.replace(stub, instance.data) == expected

    recurs_without_file = await recurs_with()
    recurs_with_file = await recurs_with(FILE)
    return bool(expected) and recurs_with_file and not recurs_without_file
