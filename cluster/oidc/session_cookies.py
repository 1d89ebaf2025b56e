"""Stores a session in one cookie, or compressed in several if it is too large for one."""

import zlib
from collections.abc import Iterator

from cluster.oidc.cookies import COOKIE_BYTES_MAX, CookieCipher, find_cookie_values

PARTS_MAX = 4
"""Maximum number of cookies of a session. They take half of the default limit on a request's headers."""


class SessionTooLarge(ValueError):
    """A session does not fit in its cookies. The message may be sent to the client."""


class SessionCookies:
    """The cookie `NAME`, or the cookies `NAME.1` and so on, whose values are concatenated and then decrypted."""

    def __init__(self, name: str, cipher: CookieCipher) -> None:
        self._name = name
        self._part_names = [f"{name}.{number}" for number in range(1, PARTS_MAX + 1)]
        self._cipher = cipher

    def encode(self, session: bytes) -> dict[str, str]:
        """Returns the cookies of a session by name. Raises SessionTooLarge."""
        value = self._cipher.seal(self._name, session)
        if len(self._name) + len(value) <= COOKIE_BYTES_MAX:
            return {self._name: value}
        # Compression reveals nothing: no other party chooses a part of the content and sees the size.
        value = self._cipher.seal(self._part_names[0], zlib.compress(session))
        size = COOKIE_BYTES_MAX - len(self._part_names[0]) - len("=")
        if len(value) > size * PARTS_MAX:
            raise SessionTooLarge(
                f"the account's claims take {len(value)} bytes in cookies, and the limit is {size * PARTS_MAX}; "
                "the administrator must remove large claims from the login's `claims`, and map groups to `roles`"
            )
        parts = (value[at : at + size] for at in range(0, len(value), size))
        return dict(zip(self._part_names, parts, strict=False))

    def decode(self, header: str) -> Iterator[bytes]:
        """Yields the authentic sessions in a Cookie header."""
        for value in find_cookie_values(header, self._name):
            if (session := self._cipher.open(self._name, value)) is not None:
                yield session
        value = ""
        # Two concurrent logins can leave the last parts of the longer session behind, so each length is tried.
        for name in self._part_names:
            if not (parts := find_cookie_values(header, name)):
                return
            value += parts[0]
            if (data := self._cipher.open(self._part_names[0], value, COOKIE_BYTES_MAX * PARTS_MAX)) is not None:
                yield zlib.decompress(data)

    def names_to_delete(self, header: str) -> list[str]:
        """Returns the names of the cookies that a logout deletes."""
        return [self._name, *(name for name in self._part_names if find_cookie_values(header, name))]
