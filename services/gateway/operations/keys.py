"""`orrery gateway keys`: manages API keys. The key file stores only their hashes."""

import fcntl
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, write_atomically
from runtime.real import SystemRandomness
from runtime.terminal import print_error, print_rows
from runtime.toml_writer import to_toml
from services.gateway.auth.api_keys import ApiKey, make_key, parse_keys

FILE = "gateway.api_keys"
_DAY_S = 86_400


def manage_keys(
    verb: str,
    name: str | None,
    *,
    scope: Sequence[str],
    days: float | None,
    json: bool,
    data_dir: str,
    file: str | None,
) -> int:
    """Lists, adds or deletes API keys, prints the result, and returns the exit code."""
    path = Path(file) if file else ClusterDirectory(data_dir).secrets / FILE
    if (verb == "list") != (name is None):
        print_error(f"`keys {verb}` {'takes no name' if name else 'needs a name'}")
        return 2
    try:
        if name is None:
            rows = [_key_row(each, key) for each, key in _read_keys(path).items()]
        elif verb == "add":
            rows = [{"name": name, "key": _add_key(path, name, scope, days)}]
        else:
            rows = _delete_key(path, name)
    except (OperatorError, OSError, ValueError) as error:
        print_error(str(error))
        return 1
    print_rows(rows, as_json=json)
    return 0


def _key_row(name: str, key: ApiKey) -> dict[str, str]:
    return {"name": name, "scopes": " ".join(key.scopes), "expires": key.expires.isoformat() if key.expires else ""}


def _add_key(path: Path, name: str, scopes: Sequence[str], days: float | None) -> str:
    """Creates an API key and returns it. This is the only time that the key is revealed."""
    text, digest = make_key(name, SystemRandomness())
    expires = datetime.fromtimestamp(int(time.time() + days * _DAY_S), UTC) if days is not None else None
    with _edit_key_file(path) as known:
        if name in known:
            raise OperatorError(
                f"key {name} already exists; to rotate it without downtime, add a key with another name first"
            )
        known[name] = ApiKey(digest, tuple(scopes), expires)
    return text


def _delete_key(path: Path, name: str) -> list[dict[str, str]]:
    with _edit_key_file(path) as known:
        if known.pop(name, None) is None:
            raise OperatorError(f"key {name} does not exist")
    return []


def _read_keys(path: Path) -> dict[str, ApiKey]:
    return parse_keys(path.read_bytes()) if path.exists() else {}


@contextmanager
def _edit_key_file(path: Path) -> Iterator[dict[str, ApiKey]]:
    """Yields the API keys under an exclusive lock, and writes them back when the `with` block ends."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        known = _read_keys(path)
        yield known
        write_atomically(path, to_toml({name: msgspec.to_builtins(key) for name, key in known.items()}))
    finally:
        os.close(folder)
