"""Converts the variables with which an application reaches PostgreSQL, and the poolers in between."""

import re
from collections.abc import Collection
from urllib.parse import quote

from orrery.init.applications import LOCAL_HOST, has_address, is_port_of, mentions
from orrery.init.compose import Container
from orrery.init.draft import Replacement, reference
from orrery.init.postgres import PORT, SERVICE

_POOLER_PORTS = (6432, PORT)
_POOLER_PORT_VARIABLES = ("PGBOUNCER_PORT", "PGBOUNCER_LISTEN_PORT", "LISTEN_PORT")
_ABOUT_DATABASE = re.compile(r"DB|DATABASE|DATASOURCE|POSTGRES|PG|SQL", re.IGNORECASE)
_LOGIN_WORD = re.compile(r"(?:USER(?:_?NAME)?|NAME|DB|DATABASE|(?P<password>PASS(?:WORD|WD)?|PWD|PW))$", re.IGNORECASE)


def replace_pooler(pooler: Container, servers: Collection[Container]) -> Replacement | None:
    """Returns the replacement of a PgBouncer, or None unless it is in front of one of the replaced servers."""
    if not any(mentions(pooler, server) for server in servers):
        return None
    named = [pooler.environment.get(name, "") for name in _POOLER_PORT_VARIABLES]
    ports = [int(each) for each in named if re.fullmatch("[0-9]{1,5}", each)] + [inner for _, inner in pooler.ports]
    port = next(iter(ports), _POOLER_PORTS["edoburu" in pooler.image])
    note = "its clients reach the server directly: there is no pooling, and its own users and aliases do not exist"
    result = Replacement([SERVICE], {SERVICE: pooler.published(port)}, {SERVICE: port}, cluster=SERVICE, notes=[note])
    result.converted += pooler.environment
    return result


def convert_variables(client: Container, server: Container, part: Replacement) -> dict[str, str]:
    """Returns the values for `[env]` of an application's addresses of a server, and of the logins that go with them."""
    host = "|".join(re.escape(each) for each in server.host_names if each) or "(?!)"
    found = {}
    for name, value in client.environment.items():
        ports = [each for each in client.environment if value in server.host_names and is_port_of(name, each)]
        if (local := _convert_keywords(_convert_url(value, host, part), host, part)) != value:
            found[name] = local
        elif ports and has_address(name, value, server):
            found |= {name: reference("PGHOST"), **dict.fromkeys(ports, reference("PGPORT"))}
    addresses = [
        name for name, value in client.environment.items() if name in found or has_address(name, value, server)
    ]
    prefixes = tuple(prefix for name in addresses if (prefix := name.rpartition("_")[0]))
    if addresses:
        for name, value in client.environment.items():
            word = _LOGIN_WORD.search(name)
            is_servers = _ABOUT_DATABASE.search(name) and value in ("postgres", *server.environment.values())
            is_related = is_servers or name.startswith(prefixes) or name in ("PGDATABASE", "PGUSER", "PGPASSWORD")
            if word and name not in addresses and is_related:
                found[name] = (word["password"] and part.client_password) or value
    return found


def _convert_url(value: str, host: str, part: Replacement) -> str:
    """Gives a URL an explicit port, which a cluster on other ports can replace, and a password if it needs one."""
    inner = part.container_ports[SERVICE]
    url = re.fullmatch(
        rf"([\w+:.-]++//)(?:([^:@/]*+)(:[^/]{{0,256}})?@)?(?:{host})(?::{inner})?([/?].*+)?", value, re.DOTALL
    )
    if url is None:
        return value
    scheme, user, password, rest = (each or "" for each in url.groups())
    needed = part.client_password
    needed = needed if needed == reference("PGPASSWORD") else quote(needed, safe="")
    if needed and user:
        password = f":{needed}"
    elif needed and scheme.startswith("jdbc:"):  # The driver does not read PGPASSWORD.
        rest = re.sub(r"&password=[^&]*+|(?<=\?)password=[^&]*+&?", "", rest or "/")
        rest += f"{'&' if '?' in rest else '?'}password={needed}"
    ports = part.ports[SERVICE]
    address = f"{LOCAL_HOST}:{ports[0]}" if ports else f"{reference('PGHOST')}:{reference('PGPORT')}"
    return f"{scheme}{user}{password}{'@' if user or password else ''}{address}{rest}"


def _convert_keywords(value: str, host: str, part: Replacement) -> str:
    """Converts libpq's `host=db port=5432`, and the form with semicolons of Npgsql and PDO."""
    address = re.compile(rf"(?<![^\s;:])((?i:host|server)=)(?:{host})(?::[0-9]++)?(?![^\s;])")
    if not address.search(value):
        return value
    separator = ";" if ";" in value else " "
    added = {"port": reference("PGPORT"), **({"password": part.client_password} if part.client_password else {})}
    value = re.sub(rf"(?<![^\s;:])(?i:{'|'.join(added)})=[^{separator}]*+{separator}?", "", value).rstrip(separator)
    keywords = "".join(f"{separator}{key}={text}" for key, text in added.items())
    return address.sub(lambda old: f"{old[1]}{reference('PGHOST')}{keywords}", value)
