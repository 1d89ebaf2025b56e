"""Generates the cluster's shared key and the services' secrets, in files that only their owner can read."""

import base64
import os
import secrets
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from plugin.errors import OperatorError
from runtime.platform import sync_file

KEY_BYTES = 32
_HEAD_OF_KEYS = """\
# The cluster's shared keys, one per line in base64. The first key encrypts; all keys decrypt.
# To rotate keys without downtime, do a rolling restart after each of these steps:
# append the new key; move it to the first line; remove the old key.
"""


def create_key_file(path: Path) -> bool:
    """Creates a file with a new random key unless it exists, and returns whether it did. Raises OperatorError.

    A `NAME.keys` file can hold several keys and starts with rotation instructions; any other file holds one secret. If
    several processes call this concurrently, exactly one creates the file.
    """
    key = "+"
    while "+" in key or "/" in key:  # Some applications do not decode the password in a URL.
        key = base64.b64encode(secrets.token_bytes(KEY_BYTES)).decode()
    try:
        if path.exists():
            return False
        if not path.parent.is_dir():
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        # Link the file only when it is complete: a partial key would be invalid and never replaced.
        descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
        try:
            with os.fdopen(descriptor, "w") as file:
                file.write(f"{_HEAD_OF_KEYS if path.suffix == '.keys' else ''}{key}\n")
                file.flush()
                sync_file(file.fileno())
            try:
                os.link(temporary, path)
            except FileExistsError:
                return False
        finally:
            Path(temporary).unlink()
    except OSError as error:
        raise OperatorError(f"cannot create the key file {path}: {error.strerror}") from error
    return True


def make_key_command(names: Sequence[str]) -> int:
    """Runs `orrery make-key`, which creates each key file that is missing. Returns 0 if all exist afterwards."""
    for name in names:
        try:
            made = create_key_file(Path(name))
        except OperatorError as error:
            print(f"orrery: {error}", file=sys.stderr)
            return error.code
        print(f"created {name}" if made else f"{name} already exists")
    return 0
