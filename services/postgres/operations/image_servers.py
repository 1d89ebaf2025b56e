"""Replaces PostgreSQL's containers. Those of one compose file become roles and databases of one server."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath

from plugin.client_variables import without_redirections
from plugin.errors import OperatorError
from plugin.images.commands import option, options, port_number, simple_commands
from plugin.images.container import Container, read_file
from plugin.images.replacement import NotReplaceable, Replacement, Task, reference
from services.postgres.operations.init_files import find_passwords, sort_key
from services.postgres.server import installation, locales

SERVICE = "postgres"
PORT = 5432
PASSWORD = "postgres.password"  # noqa: S105 - the name of the setting
INIT_FOLDER = "/docker-entrypoint-initdb.d"

SCRAM_MAJOR_MIN = 14
"""Earlier versions store passwords as MD5 hashes, so their clients may not support SCRAM."""

_INITDB_OPTIONS = "postgres.initdb_options"
_SCRIPT_SUFFIXES = (".sh", ".sql", ".sql.gz", ".sql.xz", ".sql.zst")
_ALIASES = {
    "POSTGRES_USERNAME": "POSTGRES_USER",
    "POSTGRES_DATABASE": "POSTGRES_DB",
    "POSTGRES_PASS": "POSTGRES_PASSWORD",
}
_SERVERS = frozenset({"postgres", "run.sh", "run-postgresql"})
_LOGIN = ("POSTGRES_USER", "POSTGRES_PASSWORD", "POSTGRES_DB")
_EXTENSIONS = {
    "postgis": "postgis",
    "timescale": "timescaledb",
    "pgvector": "vector",
    "pgvecto-": "vectors",
    "vectorchord": "vchord",
}
"""The extension that an image has, by a part of its name or tag."""
_CREATED_BY_IMAGE = ("postgis", "timescaledb")
_POSTGIS_IMAGE = re.compile(r"(?:postgis|imresamu|mdillon|baosystems|nickblah)/postgis")
_POSTGIS_TEMPLATE = "template_postgis"
_ALPINE_IMAGE = re.compile("alpine|timescale/timescaledb(?::|$)")
_IMAGE_LOCALE = re.compile(r"en_US\.utf-?8", re.IGNORECASE)
_INITDB_PARAMETER = re.compile(r"(?<!\S)(?:--set[ =]|-c )([\w.]++)=([^\s'\"]++)")
_SHORT_OPTIONS = {"-p": "port", "-N": "max_connections", "-B": "shared_buffers", "-h": "listen_addresses"}
_PARAMETER_VARIABLES = {
    "TZ": "timezone",
    "PGPORT": "port",
    "POSTGRES_PORT_NUMBER": "port",
    "POSTGRES_MAX_CONNECTIONS": "max_connections",
    "POSTGRES_SHARED_PRELOAD_LIBRARIES": "shared_preload_libraries",
}
_WITHOUT_EFFECT = re.compile("port|listen_addresses|config_file|wal_level|hot_standby|unix_socket_.*|dynamic_shared_.*")
_RESERVED_PARAMETERS = re.compile(
    r"ssl.*|archive_.*|.*_(file|directory)|include.*|logging_collector|log_(destination|filename)"
    "|synchronous_standby_names|max_wal_senders|max_replication_slots"
)
"""The parameters that name the container's files, or that the service depends on."""
_CONF_LINE = re.compile(r"^[ \t]*+([\w.]++)[ \t]*+=?[ \t]*+(?:'((?>[^'\n]|'')*+)'|([^\s#]++))", re.MULTILINE)
_INITDB_OPTION = re.compile(
    r"--(encoding|locale|lc-[a-z]++|locale-provider|icu-locale|builtin-locale)=(.+)|--no-locale"
)
_USER_OPTION = re.compile(r"""(?<!\S)(?:-U ?|--username[= ])["']?(\$\{?)?(\w[\w.-]*+)""")
_INITDB_WITHOUT_EFFECT = re.compile(r"--auth.*|-A|--data-checksums|-k|--no-?sync|-N")


def replace_postgres(container: Container) -> Replacement:
    """Returns the replacement of a server, as a superuser and its database. Raises NotReplaceable."""
    variables = _read_variables(container)
    if "supabase" in container.image:
        raise NotReplaceable("its image has roles, schemas and extensions of its own")
    programs = [words[0] for words in simple_commands(container) if not words[0].startswith("-")]
    if variables.get("POSTGRES_REPLICATION_MODE") == "slave" or "pg_basebackup" in programs:
        raise NotReplaceable('it is a replica; with profile = "standard", DATABASE_REPLICA_URL reaches Orrery\'s')
    parameters = _read_parameters(container, variables)
    port = port_number(parameters.get("port", ""), PORT)
    result = Replacement([SERVICE], {SERVICE: container.published(port)}, {SERVICE: port}, cluster=SERVICE)
    result.reports_command = True
    _convert_login(container, variables, result)
    if any(name not in (*_SERVERS, "docker-entrypoint.sh") for name in programs):
        result.notes.append("its own command does not run; only the server's options are converted")
    files = [parameters.get("config_file", "")]
    files += [value for value in container.environment.values() if "/" in value]
    result.converted += [file for file in files if container.find_file(file)]
    major = requested_major(container.image)
    if major is not None and major < SCRAM_MAJOR_MIN:
        parameters.setdefault("password_encryption", "md5")
    (database,) = result.resources["databases"].values()
    extensions = [name for word, name in _EXTENSIONS.items() if word in container.image]
    created = [name for name in extensions if name in _CREATED_BY_IMAGE]
    if _POSTGIS_IMAGE.search(container.image):
        created = _postgis_extensions(container.image)
        result.resources["databases"].setdefault(_POSTGIS_TEMPLATE, {"extensions": created})
    if created:
        database["extensions"] = created
    if "timescaledb" in extensions:
        parameters = {"shared_preload_libraries": "timescaledb", "timescaledb.telemetry_level": "off"} | parameters
    if init := _convert_init(container, result):
        database["init"] = [os.path.relpath(path) for path in init]
        _adopt_password(init, container, result)
    initdb_arguments = variables.get("POSTGRES_INITDB_ARGS", "")
    _convert_parameters(dict(_INITDB_PARAMETER.findall(initdb_arguments)) | parameters, result)
    initdb_arguments = _INITDB_PARAMETER.sub("", initdb_arguments)
    if _ALPINE_IMAGE.search(container.image) and not re.search("--locale-provider|--lc-collate", initdb_arguments):
        initdb_arguments += " --lc-collate=C"  # Alpine's C library sorts by code point in every locale.
    initdb_arguments += _locale_arguments(container, initdb_arguments)
    _convert_initdb_arguments(initdb_arguments, result)
    result.notes += _compare_installation(container.image, extensions)
    return result


def requested_major(image: str) -> int | None:
    """Returns the major version of PostgreSQL that an image's name or tag has."""
    without_digest, _, _ = image.partition("@")
    _, _, name_and_tag = without_digest.rpartition("/")
    match = re.search(r"(?::|\bpg|postgresql-)(9|[1-9][0-9])(?![0-9])", name_and_tag)
    return int(match[1]) if match else None


def reason_to_keep(container: Container) -> str:
    """Returns why Orrery's image cannot replace a container, or an empty string."""
    has_extensions = any(word in container.image for word in _EXTENSIONS)
    return "Orrery's image lacks its PostgreSQL extensions" if has_extensions else ""


def _postgis_extensions(image: str) -> list[str]:
    """Returns the extensions that the PostGIS project's image creates. Version 3.7 no longer has the geocoder."""
    version = re.search(r":[0-9.]++-([0-9])\.([0-9]{1,2})", image)
    if version and (int(version[1]), int(version[2])) >= (3, 7):
        return ["postgis", "postgis_topology"]
    return ["postgis", "postgis_topology", "fuzzystrmatch", "postgis_tiger_geocoder"]


def share_server(earlier: Mapping[str, Replacement], part: Replacement) -> None:
    """Moves the login of the first server to the settings, and adapts the others to it. Raises NotReplaceable."""
    ((user, role),) = part.resources["roles"].items()
    name, database = next(iter(part.resources["databases"].items()))
    servers = {key: other for key, other in earlier.items() if SERVICE in other.services}
    if not servers:
        part.settings |= {"postgres.user": user, "postgres.database": name}
        if "password" in role:
            part.settings[PASSWORD] = role["password"]
        del part.resources["roles"][user]
        del database["owner"]
        return
    first_name, first = next(iter(servers.items()))
    for other_name, other in servers.items():
        if name in other.resources["databases"]:
            raise NotReplaceable(f"it would share the database {name} with {other_name}")
        if user in other.resources["roles"]:
            password = other.resources["roles"][user].get("password")
        elif user == other.settings.get("postgres.user"):
            password = other.settings.get(PASSWORD)
        else:
            continue
        if "password" in role and role["password"] != password:
            raise NotReplaceable(f"it would share the role {user} with {other_name}, where it has another password")
        part.resources["roles"].pop(user, None)
    part.notes.append(f"it shares one server, with its roles and parameters, with {first_name}")
    differing = [key for key, value in part.settings.items() if key in first.settings and first.settings[key] != value]
    if (_INITDB_OPTIONS in part.settings) != (_INITDB_OPTIONS in first.settings):
        part.settings.pop(_INITDB_OPTIONS, None)
        differing.append(_INITDB_OPTIONS)
    if differing:
        part.notes.append(f"not converted, because {first_name} has other values: {', '.join(differing)}")


def _read_variables(container: Container) -> dict[str, str]:
    """Returns the variables that are not empty, under the names that the official image uses."""
    variables = {}
    for name, value in sorted(container.environment.items(), reverse=True):
        base = re.sub("^POSTGRESQL_", "POSTGRES_", name).removesuffix("_FILE")
        if name.startswith("POSTGRES") and name.endswith("_FILE") and value:
            path = container.find_file(value)
            if path is None and value not in container.secret_values:
                raise NotReplaceable(f"{name} names a file that is neither mounted nor a secret with a value")
            text = container.secret_values[value] if path is None else _read(path, name)
            value = text.rstrip("\r\n")  # noqa: PLW2901
        if value:
            variables[_ALIASES.get(base, base)] = value
    return variables


def _read(path: Path, subject: str) -> str:
    try:
        return read_file(path)
    except OperatorError as error:
        raise NotReplaceable(f"{subject}: {error}") from error


def _convert_login(container: Container, variables: Mapping[str, str], into: Replacement) -> None:
    is_bitnami = "bitnami" in container.image
    user = variables.get("POSTGRES_USER", "postgres")
    name = variables.get("POSTGRES_DB", "postgres" if is_bitnami else user)
    into.resources["roles"][user] = {"superuser": True}
    into.resources["databases"][name] = {"owner": user}
    if password := variables.get("POSTGRES_PASSWORD"):
        into.resources["roles"][user]["password"] = password
    if not password or variables.get("POSTGRES_HOST_AUTH_METHOD") == "trust":
        into.client_password = password or reference("PGPASSWORD")
        advice = "set it in each client that reads neither PGPASSWORD nor [env], and give a password to each other role"
        into.notes.append(Task(f"every role needs a password, and `orrery env` prints that of {user}; {advice}"))
    if is_bitnami and user != "postgres":
        into.notes.append(f"unlike in Bitnami's image, {user} is a superuser, and there is no role postgres")
    handled = re.compile(r"POSTGRES(QL)?_(PASS(WORD)?(_FILE)?|HOST_AUTH_METHOD)")
    into.converted += filter(handled.fullmatch, container.environment)
    # A secret that a variable names, as POSTGRES_PASSWORD_FILE does, counts as converted.
    if set(container.secrets) <= set(container.environment.values()):
        into.converted.append("secrets")


def _read_parameters(container: Container, variables: Mapping[str, str]) -> dict[str, str]:
    """Returns the parameters of the variables, the configuration file and the command. Raises NotReplaceable."""
    starts_with_option = bool(container.command) and container.command[0].startswith("-")
    commands = simple_commands(container, "postgres" if starts_with_option else "")
    server_commands = [words for words in commands if _SERVERS.intersection(words[:2])]
    if commands and not server_commands:
        advice = "move its commands to `commands` in [create], where psql reaches the cluster"
        raise NotReplaceable(f"it does not only start the server; {advice}")
    arguments = variables.get("POSTGRES_EXTRA_FLAGS", "").split()
    for words in server_commands:
        arguments += words
    from_arguments = _parse_server_arguments(arguments)
    parameters = {name: variables[key] for key, name in _PARAMETER_VARIABLES.items() if key in variables}
    if path := container.find_file(from_arguments.get("config_file", "")):
        for name, quoted, plain in _CONF_LINE.findall(_read(path, "config_file")):
            parameters[name.lower()] = quoted.replace("''", "'") or plain
    return parameters | from_arguments


def _parse_server_arguments(arguments: Sequence[str]) -> dict[str, str]:
    """Returns the parameters that `-c NAME=VALUE`, `--NAME=VALUE` and the short options set."""
    words = []
    for argument in arguments:
        if re.match("-c.", argument):  # The value is attached to the option.
            words += ["-c", argument.removeprefix("-c").strip()]
        else:
            words.append(argument)
    parameters = {}
    for flag, name in _SHORT_OPTIONS.items():
        if value := option(words, flag):
            parameters[name] = value
    long_options = [word.removeprefix("--") for word in words if word.startswith("--")]
    for assignment in [*options(words, "-c"), *long_options]:
        name, _, value = assignment.partition("=")
        parameters[name.lower().replace("-", "_")] = value
    return parameters


def _convert_parameters(parameters: Mapping[str, str], into: Replacement) -> None:
    names = [name for name in parameters if not _WITHOUT_EFFECT.fullmatch(name)]
    dropped = [name for name in names if _RESERVED_PARAMETERS.fullmatch(name)]
    if parameters.get("wal_level", "").lower() == "minimal":
        dropped.append("wal_level")
    dropped += [name for name in names if name.startswith("lc_") and not locales.is_available(parameters[name])]
    if dropped:
        into.notes.append(f"these parameters are not converted: {', '.join(dropped)}")
    converted = [f"{name}={parameters[name]}" for name in names if name not in dropped]
    if converted:
        into.settings["postgres.parameters"] = converted
    if libraries := parameters.get("shared_preload_libraries"):
        into.notes.append(f"the server starts only if these libraries are installed: {libraries}")


def _locale_arguments(container: Container, given: str) -> str:
    """Returns the arguments for the locales that initdb takes from the environment, unless `given` overrides them."""
    if re.search(r"--locale[= ]|--no-locale", given):
        return ""
    variables = container.environment
    arguments = ""
    default = variables.get("LC_ALL") or variables.get("LANG")
    if default and not _IMAGE_LOCALE.fullmatch(default):
        arguments += f" --locale={default}"
    if variables.get("LC_ALL"):
        return arguments
    for category in ("collate", "ctype", "monetary", "numeric", "time"):
        value = variables.get(f"LC_{category.upper()}")
        if value and f"--lc-{category}" not in given:
            arguments += f" --lc-{category}={value}"
    return arguments


def _convert_initdb_arguments(text: str, into: Replacement) -> None:
    # Bring each option into the form `--name=value`, without quotes.
    text = re.sub(r"(?<!\S)-E\s*", "--encoding=", text)
    text = re.sub(r"""["']""", "", text)
    text = re.sub(r"(?<=\S)\s+(?=[^\s-])", "=", text)
    converted = []
    dropped = []
    for word in text.split():
        name, _, value = word.partition("=")
        if not _INITDB_OPTION.fullmatch(word):
            if not _INITDB_WITHOUT_EFFECT.fullmatch(name):
                dropped.append(name)
        elif word.startswith(("--locale=", "--lc-")) and not locales.is_available(value):
            dropped.append(f"{word} (the locale is not available)")
        else:
            converted.append(word)
    if converted:
        into.settings[_INITDB_OPTIONS] = converted
    if dropped:
        into.notes.append(f"these arguments of initdb are not converted: {', '.join(dropped)}")


def _convert_init(container: Container, into: Replacement) -> list[Path]:
    """Returns the init files and folders in the order in which they run, and copies the variables that they read."""
    init = []
    for target in sorted(container.mounts, key=sort_key):
        source = container.mounts[target]
        name = PurePosixPath(target).name
        if not PurePosixPath(target).is_relative_to(INIT_FOLDER):
            continue
        is_folder = os.path.isdir(source)  # noqa: PTH112 - it never raises
        runs_in_container = target == f"{INIT_FOLDER}/{name}" and name.endswith(_SCRIPT_SUFFIXES)
        runs_in_orrery = source.name.endswith(_SCRIPT_SUFFIXES)
        has_same_effect = not is_folder and runs_in_container == runs_in_orrery
        if not os.path.exists(source):  # noqa: PTH110 - it never raises
            into.notes.append(f"the init path {source} does not exist")
        elif target == INIT_FOLDER or has_same_effect:
            init.append(source)
        else:
            into.notes.append(f"{source} is not in `init`, where it would not have the same effect as at {target}")
    if init:
        into.notes.append(Task("the init files will run on this machine, not in a container; read them first"))
    scripts = "\n".join(_read_scripts(init))
    _copy_script_variables(scripts, container, into)
    _report_other_logins(scripts, container, into)
    if re.search("PGDATA|/var/lib/postgresql|pg_ctl", scripts):
        problem = "an init file mentions the server's files or pg_ctl, which it cannot use here"
        into.notes.append(Task(f"{problem}; to change a parameter, use postgres.parameters"))
    for target, source in container.mounts.items():
        is_init_file = source in init and target.endswith(f"/{source.name}")
        if target == INIT_FOLDER or is_init_file:
            continue
        relative = target.removeprefix("/")  # The image runs the scripts in the root directory.
        pattern = re.escape(relative)
        if "/" not in relative:  # A single word, such as `data`, is a path only if a slash follows it.
            pattern += "/"
        if target in scripts:
            into.notes.append(Task(f"an init file refers to {target}, a path in the container; change it"))
        elif re.search(rf"(?<![\w./-]){pattern}", scripts):
            advice = f"write the absolute path of {os.path.relpath(source)}"
            into.notes.append(Task(f"an init file refers to {target} as {relative}; {advice}"))
        else:
            continue
        into.converted.append(target)
    return init


def _report_other_logins(scripts: str, container: Container, into: Replacement) -> None:
    """Names the roles other than the superuser as which init files log in. The image needs no password for that."""
    variables = {"POSTGRES_USER": next(iter(into.resources["roles"]))} | container.environment
    names = [variables.get(word, f"${word}") if dollar else word for dollar, word in _USER_OPTION.findall(scripts)]
    if others := ", ".join(name for name in dict.fromkeys(names) if name not in into.resources["roles"]):
        advice = "if that is not the superuser, pass its password, or log in as the superuser and use SET ROLE"
        into.notes.append(Task(f"an init file passes the user {others} to a command; {advice}"))


def _copy_script_variables(scripts: str, container: Container, into: Replacement) -> None:
    """Copies the variables that the init files read, and replaces the server's own address in them."""
    read_names = set(re.findall(r"(?:\$\{?|\\getenv \w++ )(\w++)", scripts))
    local_address = dict.fromkeys(container.host_names, reference("PGHOST"))
    local_address[str(PORT)] = reference("PGPORT")
    for name, value in without_redirections(container.environment, [SERVICE]).items():
        if name not in read_names or name in _LOGIN:
            continue
        if name.endswith(("HOST", "PORT")) and value in local_address:
            into.environment[name] = local_address[value]
        else:
            into.environment[name] = value


def _adopt_password(init: Sequence[Path], container: Container, into: Replacement) -> None:
    """Uses the password that an init file gives the superuser, because it replaces POSTGRES_PASSWORD in the image."""
    ((user, role),) = into.resources["roles"].items()
    password = find_passwords("\n".join(_read_scripts(init)), container.environment).get(user)
    if not password or password == role.get("password"):
        return
    is_computed_or_hashed = re.search(r"[$`\\%]|^md5|^SCRAM-", password)
    if is_computed_or_hashed:
        problem = f"an init file changes the password of {user}"
        into.notes.append(Task(f"{problem}; write the same password in the project file"))
    else:
        role["password"] = password
        if into.client_password:
            into.client_password = password
        into.notes.append(f"the password of {user} is the one that an init file sets")


def _read_scripts(paths: Sequence[Path]) -> Iterator[str]:
    for path in paths:
        with suppress(OSError):
            files = sorted(path.iterdir()) if path.is_dir() else [path]
            for file in files:
                with suppress(OperatorError):  # A large dump is not searched.
                    yield read_file(file) if file.suffix in (".sh", ".sql") else ""


def _compare_installation(image: str, extensions: Sequence[str]) -> Iterator[str]:
    """Yields the differences between an image and the PostgreSQL that is installed."""
    major = requested_major(image)
    try:
        installed = installation.find_installation()
        if major and major != installed.major:
            yield f"its image has PostgreSQL {major}, but Orrery will run the installed {installed.version}"
        elif not major:
            yield f"its image names no version of PostgreSQL; Orrery will run the installed {installed.version}"
    except ValueError as error:
        yield Task(error)
    for name in extensions:
        yield Task(f"its image has the extension {name}, which must be installed on this machine")
