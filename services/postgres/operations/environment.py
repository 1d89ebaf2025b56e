"""The variables with which libpq and the other drivers reach the cluster."""

import base64
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import quote, urlencode

from cluster.deployment.topology import Address, ClientCertificate
from plugin.local.environment import chosen_value
from plugin.local.state import ClusterState, write_atomically


def derived_variables(
    state: ClusterState, variables: Mapping[str, str], certificate: ClientCertificate | None
) -> dict[str, str]:
    """Returns the URLs with the login and the database, and the equivalent variables of libpq."""
    user = chosen_value(state, "postgres.user") or "postgres"
    password = chosen_value(state, "postgres.password") or variables.get("PGPASSWORD", "")
    database = chosen_value(state, "postgres.database") or user
    primary = Address(variables["DATABASE_URL"])
    path = "/" + quote(database, safe="")
    found = {"PGHOST": primary.host, "PGPORT": str(primary.port), "PGUSER": user, "PGPASSWORD": password}
    found["PGDATABASE"] = database
    query = ""
    jdbc = {"user": user, "password": password}
    if certificate is not None:
        tls_variables = {"PGSSLMODE": "verify-full", "PGSSLROOTCERT": certificate.ca}
        tls_variables |= {"PGSSLCERT": certificate.certificate, "PGSSLKEY": certificate.key}
        found |= tls_variables
        tls = {name.removeprefix("PG").lower(): value for name, value in tls_variables.items()}
        query = "?" + urlencode(tls, safe="/", quote_via=quote)
        jdbc |= tls | {"sslkey": _write_der_key(Path(certificate.key))}
    login = f"://{quote(user, safe='')}:{quote(password, safe='=')}@"
    for name in ("DATABASE_URL", "DATABASE_REPLICA_URL"):
        found[name] = variables[name].replace("://", login) + path + query
    found["JDBC_DATABASE_URL"] = f"jdbc:{primary}{path}?{urlencode(jdbc, safe='/', quote_via=quote)}"
    return found


def _write_der_key(key: Path) -> str:
    """Converts a PKCS #8 key from PEM to DER, which the JDBC driver requires, and returns the new file's path."""
    der = key.with_suffix(".pk8")
    pem_body = key.read_bytes().split(b"-----")[2]
    write_atomically(der, base64.b64decode(pem_body))
    return str(der)
