"""Converts the variables with which an application reaches PostgreSQL, and the poolers in between."""

import re
from collections.abc import Collection
from urllib.parse import quote

from plugin.images.applications import has_address, is_port_of, mentions
from plugin.images.container import Container
from plugin.images.replacement import Replacement, reference
from services.postgres.operations.image_servers import PORT, SERVICE

_POOLER_PORT = 6432
_LIBPQ_LOGIN_VARIABLES = ("PGDATABASE", "PGUSER", "PGPASSWORD")
_POOLER_PORT_VARIABLES = ("PGBOUNCER_PORT", "PGBOUNCER_LISTEN_PORT", "LISTEN_PORT")
_ABOUT_DATABASE = re.compile(r"DB|DATABASE|DATASOURCE|POSTGRES|PG|SQL", re.IGNORECASE)
_LOGIN_WORD = re.compile(r"(?:USER(?:_?NAME)?|NAME|DB|DATABASE|(?P<password>PASS(?:WORD|WD)?|PWD|PW))$", re.IGNORECASE)


def replace_pooler(pooler: Container, servers: Collection[Container]) -> Replacement | None:
    """Returns the replacement of a container, or None unless it is a PgBouncer in front of one of the servers."""
    if "pgbouncer" not in pooler.image_name or not any(mentions(pooler, server) for server in servers):
        return None
    port = _pooler_port(pooler)
    note = "its clients reach the server directly: there is no pooling, and its own users and aliases do not exist"
    result = Replacement([SERVICE], {SERVICE: pooler.published(port)}, {SERVICE: port}, cluster=SERVICE, notes=[note])
    result.reports_command = True
    result.converted += pooler.environment
    return result


def _pooler_port(pooler: Container) -> int:
    """Returns the port on which a PgBouncer listens inside its container."""
    for name in _POOLER_PORT_VARIABLES:
        value = pooler.environment.get(name, "")
        if re.fullmatch("[0-9]{1,5}", value):
            return int(value)
    if pooler.ports:
        _, container_port = pooler.ports[0]
        return container_port
    if "edoburu" in pooler.image:  # This image listens on PostgreSQL's port by default.
        return PORT
    return _POOLER_PORT


def convert_variables(client: Container, server: Container, part: Replacement) -> dict[str, str]:
    """Returns the values for `[env]` of an application's addresses of a server, and of the logins that go with them."""
    converted = _convert_addresses(client, server, part)
    address_names = []
    for name, value in client.environment.items():
        if name in converted or has_address(name, value, server):
            address_names.append(name)
    if address_names:
        converted |= _convert_logins(client, server, part, address_names)
    return converted


def find_wrong_passwords(client: Container, server: Container, password: str) -> dict[str, str]:
    """Returns a client's variables that have no or another password for a server, with that password instead."""
    hosts = "|".join(map(re.escape, server.host_names))
    addresses = [name for name, value in client.environment.items() if has_address(name, value, server)]
    logins = _convert_logins(client, server, Replacement(client_password=password), addresses) if addresses else {}
    in_url = quote(password, safe="")
    for name in addresses:
        value = client.environment[name]
        login = rf"(//[^:@/]++)(?::[^/]{{0,256}})?(?=@(?:{hosts})(?![\w.-]))"
        value = re.sub(login, rf"\1:{in_url}", value)
        logins[name] = re.sub("(?<=[?&]password=)[^&]*+", in_url, value)
    return {name: value for name, value in logins.items() if value != client.environment[name]}


def _convert_addresses(client: Container, server: Container, part: Replacement) -> dict[str, str]:
    """Converts the URLs, the connection strings, and the pairs of a host and a port variable that name the server."""
    host_pattern = "|".join(re.escape(name) for name in server.host_names if name)
    if not host_pattern:
        host_pattern = "(?!)"  # This pattern matches nothing.
    converted = {}
    for name, value in client.environment.items():
        new_value = _convert_url(value, host_pattern, part)
        new_value = _convert_keywords(new_value, host_pattern, part)
        if new_value != value:
            converted[name] = new_value
        elif value in server.host_names:
            port_names = [other for other in client.environment if is_port_of(name, other)]
            if name == "PGHOST" or (port_names and has_address(name, value, server)):
                converted[name] = reference("PGHOST")
                converted |= dict.fromkeys(port_names, reference("PGPORT"))
    return converted


def _convert_logins(
    client: Container, server: Container, part: Replacement, address_names: list[str]
) -> dict[str, str]:
    """Converts the variables with the user, password and database that belong to the given address variables."""
    prefixes = [name.rpartition("_")[0] for name in address_names]
    server_values = ("postgres", *server.environment.values())
    converted = {}
    for name, value in client.environment.items():
        login_word = _LOGIN_WORD.search(name)
        if login_word is None or name in address_names:
            continue
        has_server_value = _ABOUT_DATABASE.search(name) and value in server_values
        has_address_prefix = any(prefix and name.startswith(prefix) for prefix in prefixes)
        if not (has_server_value or has_address_prefix or name in _LIBPQ_LOGIN_VARIABLES):
            continue
        if login_word["password"] and part.client_password:
            converted[name] = part.client_password
        else:
            converted[name] = value
    return converted


def _convert_url(value: str, host_pattern: str, part: Replacement) -> str:
    """Gives a URL the cluster's host and port, and a password if it needs one."""
    port = part.container_ports[SERVICE]
    url = re.fullmatch(
        rf"([\w+:.-]++//)(?:([^:@/]*+)(:[^/]{{0,256}})?@)?(?:{host_pattern})(?::{port})?([/?].*+)?", value, re.DOTALL
    )
    if url is None:
        return value
    scheme, user, password, rest = url.groups(default="")
    new_password = part.client_password
    if new_password != reference("PGPASSWORD"):
        new_password = quote(new_password, safe="")
    if new_password and user:
        password = f":{new_password}"
    elif new_password and scheme.startswith("jdbc:"):  # The driver does not read PGPASSWORD.
        rest = re.sub(r"&password=[^&]*+|(?<=\?)password=[^&]*+&?", "", rest or "/")
        separator = "&" if "?" in rest else "?"
        rest += f"{separator}password={new_password}"
    login = user + password
    if login:
        login += "@"
    return f"{scheme}{login}{reference('PGHOST')}:{reference('PGPORT')}{rest}"


def _convert_keywords(value: str, host_pattern: str, part: Replacement) -> str:
    """Converts libpq's `host=db port=5432`, and the form with semicolons of Npgsql and PDO."""
    address = re.compile(rf"(?<![^\s;:])((?i:host|server)=)(?:{host_pattern})(?::[0-9]++)?(?![^\s;])")
    if not address.search(value):
        return value
    separator = ";" if ";" in value else " "
    settings = {"port": reference("PGPORT")}
    if part.client_password:
        settings["password"] = part.client_password
    # Remove the old values of these settings, and put the new ones after the host.
    keywords = "|".join(settings)
    value = re.sub(rf"(?<![^\s;:])(?i:{keywords})=[^{separator}]*+{separator}?", "", value)
    value = value.rstrip(separator)
    new_settings = "".join(f"{separator}{keyword}={text}" for keyword, text in settings.items())
    return address.sub(lambda old: f"{old[1]}{reference('PGHOST')}{new_settings}", value)
