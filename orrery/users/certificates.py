"""Issues the client certificates of users, and rejects common names that must not identify a user."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.clients.kv import KvError
from cluster.deployment.catalog import SERVICES
from cluster.users.changes import Change, ChangeRejected
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, ClusterState
from runtime import Randomness

USER_CHARACTERS_MAX = 39
"""Maximum length of the user's name within a common name, which X.509 limits to 64 characters."""

Fields = dict[str, str]


def check_common_name(name: str) -> None:
    """Raises OperatorError for the name of a node's certificate. An HTTP proxy presents one for anonymous clients."""
    service, _, number = name.rpartition("-")
    is_proxy = name in SERVICES and SERVICES[name].proxies_http
    if (service in SERVICES and number.isdecimal()) or is_proxy or name == "console":
        raise OperatorError(
            f"the certificate {name!r} belongs to the cluster's own processes; use `orrery users certificates issue`",
            code=2,
        )


@contextmanager
def issue_certificate(
    directory: ClusterDirectory, state: ClusterState | None, user: str, out: str | None, random: Randomness
) -> Iterator[Fields]:
    """Writes a new certificate and key, and yields the fields to print. Deletes them if the user cannot receive them.

    The common name is random, so that it never identifies a later user with the same name. Raises OperatorError.
    """
    if state is None or not state.certificates:
        raise OperatorError(
            "only a cluster of `orrery up --secure` has a certificate authority; with another authority, "
            "assign its certificate with `orrery users certificates add`"
        )
    from orrery.supervision.certificates import (
        CertificateAuthority,  # A large library that the other subcommands do not need.
    )

    label = "".join(each if each.isascii() and each.isalnum() else "_" for each in user[:USER_CHARACTERS_MAX])
    common_name = f"{label}.{random.bytes(12).hex()}"
    folder = Path(out).absolute() if out else directory.certificates / "users"
    if folder.exists() and not folder.is_dir():
        raise OperatorError(f"--out: {folder} is not a directory", code=2)
    owner = directory.other_owner()
    if owner is not None and owner.owns(folder):
        directory.become_owner()
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    authority = CertificateAuthority(directory.certificates)
    files = authority.issue_for_client(common_name, folder)
    try:
        yield {
            "name": user,
            "id": common_name,
            "certificate_file": str(files.certificate),
            "key_file": str(files.key),
            "ca_file": str(authority.certificate),
        }
    except (ChangeRejected, KvError):
        files.certificate.unlink()
        files.key.unlink()
        raise


def assign_certificate(fields: Fields, change: Change) -> Fields:
    """Adds an issued certificate to its user, and returns `fields`. Raises ChangeRejected."""
    held = change.user(fields["name"]).certificates
    change.update_user(fields["name"], certificates=tuple(dict.fromkeys([*held, fields["id"]])))
    return fields
