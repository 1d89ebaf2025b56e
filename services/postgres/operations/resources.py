"""Creates the roles and databases of a project file, and runs their init files. See `plugin.resources`."""

import hashlib
import hmac
import json
import os
import re
import shutil
import subprocess
from base64 import b64decode
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

from net.bearer import INTERNAL_CLIENT
from plugin.errors import OperatorError
from plugin.local.environment import chosen_value
from plugin.local.state import ClusterDirectory
from plugin.resources import Create, Database, PartlyAppliedError, Resource, Role, RunStep
from runtime.terminal import print_error
from services.postgres.operations.init_files import PSQL_OPTIONS, copy_init_files, list_init_files
from services.postgres.server.installation import find_installation
from services.postgres.server.parameters import UNRECORDED_SESSION

NAME_BYTES_MAX = 63
_CREATE = r"SELECT format('CREATE {} %I', :'name') WHERE :'name' NOT IN (SELECT {} FROM {}) \gexec"
_SHARE_VERIFIER = r"""SELECT coalesce(min(rolpassword), :'default_password') AS default_password
FROM pg_authid WHERE rolname = current_user AND rolpassword LIKE 'SCRAM%' \gset
"""
"""Makes the default password a copy of the superuser's verifier, which `instance.superuser_sql` keeps up to date."""
_SET_MISSING_PASSWORDS = rf"""{_SHARE_VERIFIER}SELECT format('ALTER ROLE %I PASSWORD %L', rolname, :'default_password')
FROM pg_authid WHERE rolcanlogin AND rolpassword IS NULL AND {{}} \gexec
"""  # noqa: S608
_CREATE_EXTENSION = 'RESET search_path; CREATE EXTENSION IF NOT EXISTS :"name" CASCADE;'
"""The database's own path selects the extension's schema."""
_READ_VERIFIER = "SELECT coalesce(rolpassword, 'none') FROM pg_authid WHERE rolname = :'name';"
_REVERT_OWNER = r"""SELECT format('ALTER DATABASE %I OWNER TO CURRENT_USER', datname) FROM pg_database
WHERE datname = :'name' AND pg_get_userbyid(datdba) = :'owner' \gexec"""
_LIST_ROLES = "SELECT array_agg(oid) FROM pg_authid;"
# Backups and templates include this record. No session reads template0's settings, and no dump contains them.
_READ_PROGRESS = """SELECT substr(each, 13) FROM pg_db_role_setting, unnest(setconfig) each
WHERE each LIKE 'orrery.init=%';"""
_WAS_DROPPED = f"""SELECT true FROM ({_READ_PROGRESS.removesuffix(";")}) progress (names)
WHERE names::jsonb ? :'name' AND :'name' NOT IN (SELECT datname FROM pg_database);"""  # noqa: S608
_WRITE_PROGRESS = "ALTER DATABASE template0 SET orrery.init = :'progress';"
_RELOAD = "SELECT pg_reload_conf();"
"""Applies an init file's ALTER SYSTEM, as the restart in the official image does."""
_FIND_TABLE = """SELECT oid FROM pg_class WHERE relkind IN ('r', 'p') AND oid >= 16384
AND oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e') LIMIT 1;"""
_SESSION_OPTIONS = (
    "-c role=none -c default_transaction_read_only=off -c statement_timeout=0 -c lock_timeout=0 "
    f"-c idle_session_timeout=0 -c {' -c '.join(UNRECORDED_SESSION)}"
)
"""Keeps the passwords of roles secret, and overrides the defaults that an init file may have set."""
_PACKAGES = {"vector": "pgvector", "postgis": "postgis-3", "pg_cron": "cron", "pg_partman": "partman"}
"""The end of the name of Debian's package for each extension."""


def validate(resource: Resource) -> None:
    """Raises ValueError for a name that the server would reject or truncate, or for a missing init file."""
    names = [resource.name]
    if isinstance(resource, Database):
        names += resource.extensions
        if resource.owner:
            names.append(resource.owner)
        list_init_files(resource.init)
    elif resource.name.startswith("pg_") or resource.name in ("public", "none"):
        raise ValueError("PostgreSQL reserves this name")
    elif isinstance(resource, Role) and "\0" in resource.password:
        raise ValueError("a password cannot contain a null character")
    if not all(0 < len(name.encode()) <= NAME_BYTES_MAX and name.isprintable() for name in names):
        raise ValueError(f"a name has 1 to {NAME_BYTES_MAX} bytes, and no control characters")


class Psql:
    """Runs SQL as the superuser. psql reads the same variables as the init files do, and quotes names and values."""

    def __init__(self, directory: ClusterDirectory, variables: Mapping[str, str]) -> None:
        state = directory.require_state()
        node = next(name for name, node_state in state.nodes.items() if node_state.service == "postgres")
        self.installation = find_installation(chosen_value(state, "postgres.bin_dir"), directory.root / "data" / node)
        self.variables = {**variables, "PGAPPNAME": INTERNAL_CLIENT}

    def run(self, script: str, database: str = "template1", **values: str) -> str:
        """Returns the output of a script, in which `:'name'` and `:"name"` stand for a value. Raises OperatorError."""
        values["default_password"] = self.variables["PGPASSWORD"]
        assignments = ""
        for name, value in values.items():
            escaped = "".join(f"\\x{byte:02x}" for byte in value.encode())
            assignments += f"\\set {name} '{escaped}'\n"
        # Otherwise a name could resolve to an object of an ordinary role, whose code would run as the superuser.
        script = f"SET search_path = pg_catalog;\n{script}"
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
        environment |= self.variables
        environment |= {"PGDATABASE": database, "PGCLIENTENCODING": "UTF8", "PGOPTIONS": _SESSION_OPTIONS}
        if self.installation.major >= 17:
            environment["PGOPTIONS"] += " -c transaction_timeout=0"
        result = subprocess.run(
            [self.installation.program("psql"), *PSQL_OPTIONS, "--no-align", "--tuples-only"],
            input=assignments.encode() + script.encode(),
            env=environment,
            capture_output=True,
            check=False,
        )
        if result.returncode:
            raise OperatorError(self.explain(result.stderr.decode(errors="replace").strip()))
        return result.stdout.decode().strip()

    def explain(self, error: str) -> str:
        """Returns an error message, with the remedy if it is about a password or a missing extension."""
        if login := re.search(r'password authentication failed for user "([^"]++)', error):
            if login[1] == self.variables["PGUSER"]:
                return f"{error}\nIf SQL changes the superuser's password, set postgres.password to the same value"
            return f"{error}\nEvery connection needs a password; use SET ROLE, or give the role's in PGPASSWORD"
        missing = re.search(r'extension "([\w-]++)" is not available|/extension/([\w-]++)\.control', error)
        if missing is None:
            return error
        name = missing[1] or missing[2]
        major = self.installation.major
        package = _PACKAGES.get(name.partition("_")[0]) or _PACKAGES.get(name)
        is_debian = str(self.installation.bin_dir).startswith("/usr/lib/postgresql/") and shutil.which("apt-get")
        if package and is_debian:
            remedy = f"run `sudo apt-get install postgresql-{major}-{package}`"
        else:
            remedy = (
                f"install its package for PostgreSQL {major}, or the `contrib` package if it is a standard extension"
            )
        return f"{error}\nThe extension {name} is not installed for the server in {self.installation.bin_dir}; {remedy}"


@asynccontextmanager
async def connect(directory: ClusterDirectory, variables: Mapping[str, str]) -> AsyncIterator[Create]:
    """Yields the function that creates a role or a database."""
    psql = Psql(directory, variables)

    async def create(resource: Resource) -> None:
        if isinstance(resource, Role):
            _create_role(psql, resource)
        elif isinstance(resource, Database):
            if resource.init and psql.run(_WAS_DROPPED, name=resource.name):
                print_error(f"warning: the database {resource.name} was dropped; its init files run only after a reset")
            script = _CREATE.format("DATABASE", "datname", "pg_database")
            if resource.owner:
                script += '\nALTER DATABASE :"name" OWNER TO :"owner";'
            psql.run(script, name=resource.name, owner=resource.owner)
            for extension in resource.extensions:
                psql.run(_CREATE_EXTENSION, resource.name, name=extension)

    yield create


def _create_role(psql: Psql, role: Role) -> None:
    if role.name == psql.variables["PGUSER"]:
        raise OperatorError("it is the superuser; remove it from `roles`, and set postgres.password in [settings]")
    flags = {"SUPERUSER": role.superuser, "CREATEDB": role.createdb, "REPLICATION": role.replication}
    options = [name if value else f"NO{name}" for name, value in flags.items() if value is not None]
    if role.password:
        options.append("PASSWORD :'password'")
    script = _CREATE.format("ROLE", "rolname", "pg_roles")
    script += f'\nALTER ROLE :"name" LOGIN {" ".join(options)};'
    script += _SET_MISSING_PASSWORDS.format("rolname = :'name'")
    psql.run(script, name=role.name, password=role.password)


async def revert(
    directory: ClusterDirectory, variables: Mapping[str, str], old: Resource, new: Resource | None
) -> None:
    """Ends a role's attributes and password, or a database's owner. A role that left the file cannot log in."""
    psql = Psql(directory, variables)
    if isinstance(old, Role):
        assert new is None or isinstance(new, Role)
        _revert_role(psql, old, new)
    elif isinstance(old, Database) and old.owner and isinstance(new, Database) and not new.owner:
        psql.run(_REVERT_OWNER, name=old.name, owner=old.owner)


def _revert_role(psql: Psql, old: Role, new: Role | None) -> None:
    if old.name == psql.variables["PGUSER"]:
        return
    verifier = psql.run(_READ_VERIFIER, name=old.name)
    if not verifier:
        return
    options = ["NOLOGIN"] if new is None else []
    new = new or Role(old.name)
    granted = [flag for flag in ("superuser", "createdb", "replication") if getattr(old, flag)]
    options += [f"NO{flag.upper()}" for flag in granted if getattr(new, flag) is None]
    if old.password and not new.password and not _is_other_password(verifier, old.password):
        options.append("PASSWORD :'default_password'")
    if options:
        psql.run(f'{_SHARE_VERIFIER}ALTER ROLE :"name" {" ".join(options)};', name=old.name)


def _is_other_password(verifier: str, password: str) -> bool:
    """Returns whether `verifier` is the SCRAM verifier (RFC 5803) of another password."""
    if not verifier.startswith("SCRAM-SHA-256$"):
        return False
    _, iterations, salt, _, server_key = re.split("[$:]", verifier)
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), b64decode(salt), int(iterations))
    return hmac.digest(salted, b"Server Key", "sha256") != b64decode(server_key)


def initialize(
    directory: ClusterDirectory,
    database: Database,
    others: Collection[Resource],
    environment: Mapping[str, str],
    variables: Mapping[str, str],
    scratch: Path,
    run: RunStep,
) -> None:
    """Runs a database's init files as its owner, unless they have run. Raises OperatorError."""
    psql = Psql(directory, variables)
    # For each database, the init file that was started last, or an empty string once all have finished.
    progress: dict[str, str] = json.loads(psql.run(_READ_PROGRESS) or "{}")
    if file := progress.get(database.name):
        raise PartlyAppliedError(f"{file} did not finish at an earlier start; to keep the data as it is, remove `init`")
    if database.name in progress:
        return
    if psql.run(_FIND_TABLE, database.name):
        print_error(
            f"warning: the init files of the database {database.name} do not run, because it already has tables"
        )
        return
    user = database.owner or variables["PGUSER"]
    passwords = {role.name: role.password for role in others if isinstance(role, Role) and role.password}
    passwords |= dict.fromkeys((variables["PGUSER"], "*"), variables["PGPASSWORD"])
    password = passwords.setdefault(user, variables["PGPASSWORD"])
    # The variables of [env] must not send an init file to another server.
    environment = {name: value for name, value in environment.items() if name not in ("PGHOSTADDR", "PGSERVICE")}
    environment |= {name: value for name, value in psql.variables.items() if name.startswith("PG")}
    environment |= {"PGUSER": user, "POSTGRES_USER": user, "PGPASSWORD": password, "POSTGRES_PASSWORD": password}
    environment |= {"PGDATABASE": database.name, "POSTGRES_DB": database.name}
    existing_roles = psql.run(_LIST_ROLES)
    for step in copy_init_files(database.init, psql.installation.bin_dir, environment, passwords, scratch):
        psql.run(_WRITE_PROGRESS, progress=json.dumps(progress | {database.name: step.name}))
        if problem := run(step):
            raise PartlyAppliedError(psql.explain(problem))
        try:
            psql.run(_SET_MISSING_PASSWORDS.format("oid <> ALL (:'existing')"), existing=existing_roles)
        except OperatorError as error:
            raise PartlyAppliedError(f"after {step.name}: {error}") from error
    psql.run(_RELOAD + _WRITE_PROGRESS, progress=json.dumps(progress | {database.name: ""}))
