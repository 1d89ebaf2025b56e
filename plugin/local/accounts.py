"""Lets root act with the permissions of the user who owns a local cluster.

The user can edit the cluster's settings, which name programs and files. Root therefore must not start the nodes, and
the user could not replace the files that root creates.
"""

import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from plugin.errors import OperatorError

_KEPT_VARIABLES = ("PATH", "TERM", "NO_COLOR", "LANG", "TZ", "TMPDIR")
_KEPT_PREFIXES = ("ORRERY_", "LC_", "PYTHON")


class Account(NamedTuple):
    """An operating system user."""

    uid: int
    gid: int
    groups: list[int]
    variables: dict[str, str]
    """The variables that a login sets."""

    @staticmethod
    def of_file(path: Path) -> "Account":
        """Returns the owner of a file. Raises OSError."""
        status = path.lstat()
        try:
            entry = pwd.getpwuid(status.st_uid)
        except KeyError:  # A container can run with any ID.
            return Account(status.st_uid, status.st_gid, [], {})
        variables = {"HOME": entry.pw_dir, "USER": entry.pw_name, "LOGNAME": entry.pw_name}
        return Account(entry.pw_uid, entry.pw_gid, os.getgrouplist(entry.pw_name, entry.pw_gid), variables)

    def become(self) -> None:
        """Irreversibly switches this process to the user. Like sudo, it drops the variables that may hold secrets."""
        os.setgroups(self.groups)
        os.setgid(self.gid)
        os.setuid(self.uid)
        for name in list(os.environ):
            if name not in _KEPT_VARIABLES and not name.startswith(_KEPT_PREFIXES):
                del os.environ[name]
        os.environ.update(self.variables)

    @contextmanager
    def permissions(self) -> Iterator[None]:
        """Accesses files as the user within the block, which must not run other programs."""
        groups = os.getgroups()
        gid = os.getegid()
        os.setgroups(self.groups)
        os.setegid(self.gid)
        os.seteuid(self.uid)
        try:
            yield
        finally:
            os.seteuid(0)
            os.setegid(gid)
            os.setgroups(groups)

    def owns(self, path: Path) -> bool:
        """Returns whether the user owns a path, or else the nearest of its parents that exists."""
        path = path.absolute()
        existing = next(each for each in (path, *path.parents) if os.path.lexists(each))
        return existing.lstat().st_uid == self.uid

    def require_readable_installation(self) -> None:
        """Raises OperatorError if the user cannot import this installation's modules, such as those below /root."""
        with self.permissions():
            is_readable = all(os.access(file, os.R_OK, effective_ids=True) for file in (__file__, os.__file__))
        if not is_readable:
            raise OperatorError(
                f"the cluster belongs to user {self.uid}, who cannot read this installation of Orrery; "
                "run this command as that user"
            )
