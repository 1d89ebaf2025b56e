"""The console's open sessions. A cookie is valid only while its session is listed, so a lost record admits nobody."""

import logging
import time
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import msgspec

from plugin.local.state import write_atomically

SESSIONS_MAX = 1000
"""The number of sessions beyond which a login ends the oldest one."""

_log = logging.getLogger(__name__)


class _Record(msgspec.Struct, frozen=True):
    expires_s: float
    token: str


class Sessions:
    """The sessions by the digests of their IDs. Without a file, they end with the process."""

    def __init__(self, path: Path | None = None) -> None:
        self._path = path
        self._records: dict[str, _Record] = {}
        if path is not None:
            with suppress(OSError, ValueError):
                self._records = msgspec.json.decode(path.read_bytes(), type=dict[str, _Record])

    def begin(self, session_id: str, expires_s: float, token: str = "") -> None:
        """Adds a session. `token` has the permissions of a stored user."""
        now_s = time.time()
        self._records[_digest(session_id)] = _Record(expires_s, token)
        unexpired = [(digest, record) for digest, record in self._records.items() if now_s < record.expires_s]
        self._records = dict(unexpired[-SESSIONS_MAX:])
        self._save()

    def find_token(self, session_id: str) -> str | None:
        """Returns the token of an open session, or None if there is no such session."""
        record = self._records.get(_digest(session_id))
        if record is None or record.expires_s <= time.time():
            return None
        return record.token

    def end(self, session_id: str) -> None:
        if self._records.pop(_digest(session_id), None) is not None:
            self._save()

    def _save(self) -> None:
        if self._path is None:
            return
        try:
            write_atomically(self._path, msgspec.json.encode(self._records))
        except OSError as error:
            _log.warning("cannot save the sessions, so a restart ends them", extra={"reason": str(error)})
            self._path.unlink(missing_ok=True)  # It may list a session that has ended.


def _digest(session_id: str) -> str:
    return sha256(session_id.encode()).hexdigest()
