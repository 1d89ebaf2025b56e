"""Parses the address of an SMTP command (RFC 5321, section 4.1.2).

aiosmtpd uses the standard library's header parser, which can take 15 ms for one address, and caches the name of every
charset in it.
"""

import re
from email.utils import quote

from services.notifications.mail.headers import decode_words

_SPECIALS = r'\s<>()\[\]\\,;:@"'
_ATOMS = re.compile(rf"[^{_SPECIALS}]++")
_DOMAIN = rf"[^{_SPECIALS}.]++(?:\.[^{_SPECIALS}.]++)*|\[[^\s\[\]]*+\]"
_ENCODED_WORDS = re.compile(r"(?>=\?[^\s?]++\?[bqBQ]\?[^\s?]*+\?= ?){1,8}+")
"""Django encodes a local part that is not ASCII."""
_find_control = re.compile(r"[\x00-\x08\x0a-\x1f]").search
_PATH = re.compile(
    r"\s*+(?P<bracket><\s*+(?:@[^\s<>:]++:)?)?"  # A source route is ignored.
    rf'(?:(?P<local>{_ENCODED_WORDS.pattern}(?=@)|{_ATOMS.pattern}|"(?>[^"\\]+|\\.)*+")'
    rf"(?P<domain>@(?:{_DOMAIN}))?)?"
    r"(?(bracket)\s*+>|(?!\S))\s*+"
)


def parse_path(argument: str) -> tuple[str, str] | None:
    """Returns the address and the parameters, or None if the address is malformed. The null path is `<>`."""
    if not (path := _PATH.match(argument)):
        return None
    local = path["local"] or ""
    domain = path["domain"] or ""  # It includes the `@`.
    if not local and path["bracket"]:
        local = "<>"
    if _ENCODED_WORDS.fullmatch(local):
        local = f'"{quote(decode_words(local))}"'
    if local.startswith('"') and _ATOMS.fullmatch(local[1:-1]):
        local = local[1:-1]
    if local == '""' or _find_control(local + domain):
        return None
    return local + domain, argument[path.end() :]
