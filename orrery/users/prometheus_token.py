"""`orrery users prometheus-token`: keeps a token for Prometheus's service discovery in a file."""

import hashlib
from pathlib import Path

from cluster.users.changes import Change
from cluster.users.records import Grant
from cluster.users.store import UserStore
from cluster.users.tokens import ROOT
from plugin.errors import OperatorError

USER = "prometheus"


async def ensure_token_file(store: UserStore, file: Path) -> bool:
    """Writes a new token of the user `prometheus` unless the file has a valid one. Returns whether it did.

    The file is readable by all users who can enter its directory, because Prometheus runs as another user.
    """
    try:
        digest = hashlib.sha256(file.read_bytes().strip()).digest() if file.exists() else b""
        known = (await store.load()).tokens.get(digest)
        if known is not None and known[0].name == USER:
            return False
        # Create the file first, so that an unwritable directory does not leave an unused token in the store.
        temporary = file.with_name(f".{file.name}.new")
        temporary.touch()
        temporary.chmod(0o644)
        temporary.write_text((await store.commit(_add_token, actor=ROOT))[0])
        temporary.replace(file)
    except OSError as error:
        raise OperatorError(f"cannot write the token to {file}: {error.strerror}") from error
    return True


def _add_token(change: Change) -> str:
    if USER not in change.users:
        change.add_user(USER)
        change.update_user(USER, grants=(Grant("registry", ("read",)),))
    return change.add_token(USER)[1]
