"""The console's single sign-on configuration: a TOML file with the keys of `LoginOptions`."""

import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from cluster.oidc.options import LoginOptions
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from runtime.real.text_file import FileStamp, decode_text, file_stamp, read_bytes_blocking
from runtime.toml import parse_toml

if TYPE_CHECKING:
    from cluster.oidc.login import RelyingParty

PERMISSIONS = ("read", "write", "admin")
"""The console's roles. Each includes the preceding ones."""
FILE_BYTES_MAX = 64 * 1024
_log = logging.getLogger(__name__)


def read_login_options(path: str) -> LoginOptions:
    """Reads the login file. Raises OSError or ValueError."""
    options = msgspec.convert(parse_toml(decode_text(read_bytes_blocking(path, FILE_BYTES_MAX), path)), LoginOptions)
    if not options.roles or not options.roles.keys() <= set(PERMISSIONS):
        raise ValueError(f"roles: define one or more of {', '.join(PERMISSIONS)}, and no others")
    return options


class LoginFile:
    """The login file, which is reloaded when it changes. An invalid file admits no user."""

    def __init__(self, path: str, cookie_key: bytes) -> None:
        self._path = path
        self._cookie_key = cookie_key
        self._state: tuple[bool, FileStamp] = (False, None)
        self._party: RelyingParty | None = None

    @property
    def exists(self) -> bool:
        """False only if the directory is accessible and has no such entry, so that no error opens the console."""
        try:
            os.lstat(self._path)
        except OSError as error:
            return not (isinstance(error, FileNotFoundError) and Path(self._path).parent.is_dir())
        return True

    def relying_party(self) -> "RelyingParty | None":
        """Returns the relying party for the current file, or None if the file is missing or invalid."""
        state = (self.exists, file_stamp(self._path))
        if state != self._state:
            from cluster.oidc.login import RelyingParty  # Only a console with a login file needs this code.

            self._state = state
            self._party = None
            try:
                options = read_login_options(self._path)
                self._party = RelyingParty(
                    options, [self._cookie_key], EventLoopNet(), SystemClock(), SystemRandomness()
                )
            except (OSError, ValueError) as error:
                _log.error("cannot use the login file", extra={"file": self._path, "reason": str(error)})
        return self._party
