"""The settings of the postgres service."""

import re
from itertools import chain
from typing import Annotated

import msgspec
from msgspec import Meta

from cluster.service.config import ServiceConfig
from cluster.telemetry.config import AdminSection
from runtime.config import ITEMS_WITH_COMMAS
from services.postgres.spec import SPEC

MANAGED_PARAMETERS = ("listen_addresses", "port", "unix_socket_directories", "data_directory", "hba_file", "ident_file")
PATRONI_MINIMUMS = {
    "max_connections": 25,
    "max_wal_senders": 3,
    "max_locks_per_transaction": 32,
    "max_replication_slots": 4,
    "max_worker_processes": 2,
}
PATRONI_VALUES = {
    "wal_level": ("replica|logical|hot_standby", "replica or logical"),
    "hot_standby": ("on|true|yes|1", "on"),
    **dict.fromkeys(("track_commit_timestamp", "wal_log_hints"), ("on|true|yes|1|off|false|no|0", "on or off")),
    "max_prepared_transactions": (r"\d+", "an integer"),
    "wal_keep_size": (r"(1[6-9]|[2-9]\d|[1-9]\d\d+) ?(mb)?|[1-9]\d* ?[gt]b", "at least 16MB, in MB, GB or TB"),
}
"""A pattern and its description. Patroni silently replaces any other value, and one below PATRONI_MINIMUMS."""
PATRONI_MANAGED = re.compile(
    r"synchronous_standby_names|cluster_name|primary_(conninfo|slot_name)|promote_trigger_file"
    r"|(restore|archive_cleanup|recovery_end)_command|recovery_(target\w*|min_apply_delay)"
)
_FREE_TEXT = re.compile(r"(log_line_prefix|\w+_command)=", re.IGNORECASE)
"""The start of an item whose value can contain any text."""
_NEXT_PARAMETER = re.compile(
    r",\s*+(?=(?:[a-z0-9]++[_.][\w.]++|autovacuum|datestyle|fsync|geqo|intervalstyle|jit|timezone|xml\w++) ?=)",
    re.IGNORECASE,
)
"""A comma before the name of a parameter. Only the listed names consist of one word."""
_DIRECTORY_OPTION = re.compile("-[DX]|--(pg|wald)")
"""The start of an option of `initdb` that sets the data directory or the WAL directory."""


def _split_parameters(item: str) -> list[str]:
    """Returns the parameters of one item, which can be a comma-separated list as in `--set`."""
    return [item] if _FREE_TEXT.match(item) else _NEXT_PARAMETER.split(item.strip())


def _check_patroni_parameter(name: str, value: str) -> None:
    """Raises ValueError if Patroni would replace the value of a server parameter."""
    if name in PATRONI_MINIMUMS:
        minimum = PATRONI_MINIMUMS[name]
        if not value.isdecimal() or int(value) < minimum:
            raise ValueError(f"postgres.parameters: with several members, {name} must be at least {minimum}")
    if name in PATRONI_VALUES:
        pattern, description = PATRONI_VALUES[name]
        if not re.fullmatch(pattern, value.lower()):
            raise ValueError(f"postgres.parameters: with several members, {name} must be {description}")
    if PATRONI_MANAGED.fullmatch(name):
        raise ValueError(f"postgres.parameters: with several members, Patroni manages {name}; remove it")


class PostgresSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The [postgres] section."""

    listen: str = SPEC.default_address("client")
    """host:port for clients of the primary."""
    advertise: str = ""
    """host:port that remote clients use to reach `listen`. Defaults to `listen` if empty."""
    replica_listen: str = SPEC.default_address("replica")
    """host:port for clients of the replicas. Without a replica, they reach the primary."""
    api_listen: str = SPEC.default_address("api")
    """host:port of the administration API."""
    peer_listen: str = SPEC.default_address("peer")
    """host:port at which the other members reach this node's server."""
    patroni_listen: str = SPEC.default_address("patroni")
    """host:port of Patroni's REST API."""
    server_listen: str = SPEC.default_address("server")
    """host:port of the server itself. Only the port is used, because the server always binds loopback."""
    members: tuple[str, ...] = ()
    """All members, including this node, as name=host:port of their peer ports. With several, Patroni runs them."""
    kv_peers: tuple[str, ...] = ()
    """Peer addresses (host:port) of the kv members, in whose system group Patroni elects the primary."""
    bin_dir: str = ""
    """The directory of `postgres` and `initdb`. If empty, PATH and the usual directories are searched."""
    os_user: str = "nobody"
    """The operating system user that runs the server if Orrery runs as root."""
    user: Annotated[str, Meta(min_length=1, max_length=63)] = "postgres"
    """The name of the superuser."""
    password: str = ""
    """The superuser's password. If empty, the generated password is used."""
    password_file: str = ""
    """A file that contains the password, as an alternative to `password`."""
    generated_password: str = ""
    """The secret from which the members' own passwords are derived. `orrery up` generates it."""
    generated_password_file: str = ""
    """A file that contains `generated_password`."""
    database: Annotated[str, Meta(max_length=63)] = ""
    """The database that `DATABASE_URL` names, which is created if it is missing. Defaults to the superuser's name."""
    parameters: Annotated[tuple[str, ...], ITEMS_WITH_COMMAS] = ()
    """Server parameters, each as name=value. If a value contains `,name=`, write the list as a JSON array."""
    initdb_options: tuple[str, ...] = ()
    """Further options of `initdb`, such as --locale=C. They apply only to a new cluster."""
    follows_clock: bool = False
    """Whether `orrery clock advance` moves `now()`. `orrery run` and the fixtures turn it on by default."""

    def __post_init__(self) -> None:
        for name in self.parameter_values:
            if name in MANAGED_PARAMETERS:
                raise ValueError(f"postgres.parameters cannot set {name}, which Orrery manages")
        if len(self.members) > 1:
            for name, value in self.parameter_values.items():
                _check_patroni_parameter(name, value)
        if max(len(self.user.encode()), len(self.database.encode())) > 63:
            raise ValueError("postgres.user and postgres.database can have at most 63 bytes")
        sets_parameters = any(option.startswith(("-c", "--set")) for option in self.initdb_options)
        if len(self.members) > 1 and sets_parameters:
            raise ValueError("postgres.initdb_options: with several members, use postgres.parameters instead of --set")
        for option in filter(_DIRECTORY_OPTION.match, self.initdb_options):
            raise ValueError(f"postgres.initdb_options cannot have {option}: all files are in the node's directory")

    @property
    def superuser_password(self) -> str:
        return self.password or self.generated_password

    @property
    def database_name(self) -> str:
        return self.database or self.user

    @property
    def parameter_values(self) -> dict[str, str]:
        """The parsed `parameters`. An item without a name continues a value that `--set` has split at a comma."""
        values: dict[str, str] = {}
        name = ""
        for item in chain.from_iterable(map(_split_parameters, self.parameters)):
            if match := re.fullmatch(r"([A-Za-z_][\w.]{0,200}) ?=(.*)", item, re.DOTALL):
                raw_name, value = match.groups()
                name = raw_name.lower()
                values[name] = value if _FREE_TEXT.match(item) else value.strip()
            elif name:
                values[name] += f",{item}"
            else:
                raise ValueError(f"postgres.parameters: {item!r} does not have the form name=value")
        return values


class PostgresConfig(ServiceConfig, frozen=True, forbid_unknown_fields=True):
    """The configuration of a postgres process."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "postgres-1"
    data_dir: str = "data/postgres-1"
    admin: AdminSection = AdminSection("127.0.0.1:5442")
    postgres: PostgresSection = PostgresSection()

    @property
    def endpoints(self) -> dict[str, str]:
        ports = {"postgres": "client", "replica": "replica", "api": "api"}
        ports["grpc"] = "api"  # The gateway finds a service's JSON API under this name.
        return {name: self.advertised_address(port) for name, port in ports.items()}
