"""Patroni's configuration: the part that the members share in kv, and each member's own."""

import hmac
import shlex
from collections.abc import Mapping
from typing import Any

from services.postgres.config import PostgresSection
from services.postgres.replication.resumption import LAUNCHER_FILE
from services.postgres.server.instance import Instance, session_settings, superuser_sql
from services.postgres.server.parameters import HBA_RULES
from services.postgres.spec import PATRONI_PREFIX

NAMESPACE, SCOPE = PATRONI_PREFIX.decode().strip("/").split("/")
ROLE = "pg_orrery"
ROLE_OID = 9999
"""The superuser for Patroni, replication and the node. As with a predefined role, the prefix makes the server reject
ALTER ROLE and pg_dumpall omit it, and the OID prevents DROP ROLE. No release of PostgreSQL assigns 8000 to 9999."""
DATABASE = "orrery_patroni"
"""The database of that role's sessions. It is a template, which DROP DATABASE rejects, and admits only superusers."""
PARAMETERS = {"wal_log_hints": "on", "max_slot_wal_keep_size": "4GB", "wal_receiver_timeout": "10s"}
"""The defaults that only a replicated server needs."""
INCLUDED_FILE = "parameters.conf"
"""A copy of the parameters, which Patroni includes unchanged. Its own file omits valid values such as `jit=f`."""
SYNCHRONOUS_DEFAULT = "synchronous_standby_names = '*'\n"
"""The end of that file. Patroni sets this parameter by a reload before a promotion, and continues if that fails."""
PROMOTION_FILE = "promoting"
"""A file in HOME that exists from before a promotion until kv has the new timeline. Until then, another member would
select the same timeline number, and neither Patroni nor pg_rewind could tell the two apart."""
PATRONI_MODULES = ("patroni.postgresql", "patroni.ha", "patroni.dcs.etcd3")
"""Patroni's main modules, in an order that avoids its circular import."""
LEASE_S = 20
SHARED_SETTINGS = {
    "ttl": LEASE_S,
    "loop_wait": 1,
    "retry_timeout": 9,
    "synchronous_mode": "quorum",
    "synchronous_mode_strict": True,
    "failsafe_mode": True,
    "check_timeline": True,
    # The quorum already decides which replica has all commits. A limit on the lag could only prevent a failover.
    "maximum_lag_on_failover": 1 << 62,
    "primary_stop_timeout": 5,
    "member_slots_ttl": "7d",
    "ignore_slots": [{"type": "logical"}],
    # In maintenance mode Patroni does not start the server, and a standby cluster has no primary.
    "pause": False,
    "standby_cluster": None,
}
LOG_SETTINGS = {"format": "%(levelname)s: %(message)s", "traceback_level": "DEBUG", "deduplicate_heartbeat_logs": True}


def derive_password(section: PostgresSection, purpose: str) -> str:
    """Returns a password that all members know. Raises ValueError if they have no common secret."""
    if not section.generated_password:
        raise ValueError("several postgres.members need the same secret in postgres.generated_password")
    return hmac.new(section.generated_password.encode(), purpose.encode(), "sha256").hexdigest()


def setup_script(password: str, major: int) -> str:
    """Returns the script for single-user mode that creates or replaces ROLE, and creates DATABASE."""
    assignments = [f"{name}={value}" for name, value in session_settings(major).items()]
    # The role is created under a temporary name, and then gets its reserved name and OID in the catalog.
    create_role = superuser_sql(f"new_{ROLE}", password)
    statements = [
        f"DELETE FROM pg_authid WHERE oid = {ROLE_OID}",  # noqa: S608
        f"DELETE FROM pg_db_role_setting WHERE setrole = {ROLE_OID}",  # noqa: S608
        f"UPDATE pg_authid SET oid = {ROLE_OID}, rolname = '{ROLE}' WHERE rolname = 'new_{ROLE}'",  # noqa: S608
        f"INSERT INTO pg_db_role_setting VALUES (0, {ROLE_OID}, ARRAY{assignments})",  # noqa: S608
    ]
    if major < 15:  # Later versions pin every OID below 12000.
        statements.append(f"INSERT INTO pg_shdepend VALUES (0, 0, 0, 0, 'pg_authid'::regclass, {ROLE_OID}, 'p')")  # noqa: S608
    create_database = f"CREATE DATABASE {DATABASE} TEMPLATE template0 IS_TEMPLATE true CONNECTION LIMIT 0"
    # Errors are ignored in the last statement, because a restored backup may have the database already.
    return f"{create_role}{'; '.join(statements)}\nSET exit_on_error = off\n{create_database}\n"


def shared_configuration(stored: Mapping[str, Any], parameters: Mapping[str, str]) -> dict[str, Any]:
    """Returns the value of the key `config`. Other stored settings, such as permanent slots, are kept."""
    return {**stored, **SHARED_SETTINGS, "postgresql": {"parameters": parameters}}


def client_configuration(user: str, password: str, address: str, tls: Mapping[str, str]) -> dict[str, Any]:
    """Returns the settings of a client of a node's `patroni` port. `tls` is empty or has `cacert`, `cert` and `key`."""
    login = {"username": user, "password": password}
    files = {name if name == "cacert" else f"{name}file": path for name, path in tls.items()}
    return {
        "namespace": NAMESPACE,
        "scope": SCOPE,
        "etcd3": {"hosts": [address], "protocol": "https" if tls else "http", "use_proxies": True, **login, **tls},
        "ctl": {"authentication": login, **files},
    }


def postgresql_section(
    instance: Instance, address: str, parameters: Mapping[str, str], tls: Mapping[str, str]
) -> dict[str, Any]:
    """Returns the section `postgresql` of a member whose peer port has this address."""
    username, password = instance.login
    login = {"username": username, "password": password}
    if tls:
        login |= {"sslmode": "verify-ca", "sslrootcert": tls["cacert"], "sslcert": tls["cert"], "sslkey": tls["key"]}
    return {
        "listen": f"127.0.0.1:{instance.port}",
        "connect_address": address,
        "database": DATABASE,
        "bin_dir": str(instance.installation.bin_dir),
        "bin_name": {"postgres": f"{instance.home}/{LAUNCHER_FILE}"},
        "data_dir": instance.data,
        # Patroni resolves symbolic links in the paths of the files that it writes, so it cannot use the keeper's paths.
        "config_dir": instance.socket_dir,
        "custom_conf": f"{instance.socket_dir}/{INCLUDED_FILE}",
        "pgpass": f"{instance.socket_dir}/pgpass",
        "pg_hba": HBA_RULES,
        "parameters": {**parameters, **instance.tls_parameters, "unix_socket_directories": instance.socket_dir},
        "authentication": {"superuser": login, "replication": login},
        "use_unix_socket": True,
        "use_unix_socket_repl": True,
        "pre_promote": shlex.join(("sh", "-c", 'touch "$0/$1" && sync "$0/$1" "$0"', instance.home, PROMOTION_FILE)),
        "use_pg_rewind": True,
        "remove_data_directory_on_rewind_failure": True,
        # The member's own slot retains the WAL, and there may be no free one.
        "basebackup": ["progress", "no-slot", {"checkpoint": "fast"}],
    }
