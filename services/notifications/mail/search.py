"""Mailpit's query language: terms that must all match, each optionally negated with `-` or `!`."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, tzinfo

from services.notifications.mail.state import Entry, InboxState, Summary

QUERY_CHARS_MAX = 2000
TERMS_MAX = 32
ADDRESS_FIELDS = ("from", "to", "cc", "bcc", "reply-to")

_TERM = re.compile(r'(?:"[^"]*"?|[^ "])+')
_SEPARATORS = re.compile('[\ufeff<>",;()]')
_DATE = re.compile(r"(\d{4})[-/](\d\d?)[-/](\d\d?)([T ].*)?")
_BASIC_DATE = re.compile(r"\d{8}([T ].*)?")
_US_DATE = re.compile(r"^(\d\d?/\d\d?)/(\d{4})")
_SIZE = re.compile(r"(\d{1,12}(?:\.\d+)?) ?(?:([km])b?)?")


@dataclass
class Candidate:
    """A message that is being matched. Its records are read when a term needs them."""

    state: InboxState
    mail_id: str
    entry: Entry
    cost_us: int = 5
    """The estimated time to evaluate one term."""

    @property
    def summary(self) -> Summary:
        summary = self.state.summary(self.mail_id)
        self.cost_us += 50 + 2 * sum(map(len, summary.addresses.values())) + len(summary.subject) // 100
        return summary

    @property
    def text(self) -> str:
        text = self.state.search_text(self.mail_id)
        self.cost_us += 50 + len(text) // 200
        return text

    def has_address(self, fields: tuple[str, ...], value: str) -> bool:
        addresses = self.summary.addresses
        texts = [f"{each.name} {each.address}" for name in fields for each in addresses[name]]
        self.cost_us += sum(map(len, texts)) // 8
        return any(value in normalize(each) for each in texts)


Term = Callable[[Candidate], bool]

_FLAGS: dict[str, Term] = {
    "is:read": lambda mail: mail.entry.is_read,
    "is:unread": lambda mail: not mail.entry.is_read,
    "is:tagged": lambda mail: bool(mail.entry.tags),
    "has:attachment": lambda mail: mail.summary.attachments > 0,
    "has:inline": lambda mail: mail.summary.inline > 0,
}


def _lower(text: str) -> str:
    """Converts each character to lowercase on its own, so that a part of a word matches the word."""
    return text.replace("İ", "i").lower().replace("ς", "σ")


def normalize(text: str) -> str:
    """Returns text in lowercase, with single spaces in place of white space and separators."""
    return " ".join(_lower(_SEPARATORS.sub(" ", text)).split())


def parse_query(query: str, zone_name: str = "") -> list[Term]:
    """Returns the terms of a query, whose dates are in the time zone `zone_name` or UTC. Raises ValueError."""
    if len(query) > QUERY_CHARS_MAX or len(words := _TERM.findall(query)) > TERMS_MAX:
        raise ValueError(f"a query can have at most {QUERY_CHARS_MAX} characters and {TERMS_MAX} terms")
    terms = []
    for quoted in words:
        word = _lower(quoted.replace('"', "").strip())
        is_negated = len(word) > 1 and word[0] in "-!"
        if (term := _parse_term(word[is_negated:], zone_name)) is not None:
            terms.append(_negate(term) if is_negated else term)
    return terms


def _negate(term: Term) -> Term:
    return lambda mail: not term(mail)


def _parse_term(word: str, zone_name: str) -> Term | None:
    """Returns the predicate of a lowercase term, or None if it has no value."""
    if flag := _FLAGS.get(word.removesuffix("s")):
        return flag
    prefix, colon, exact = word.partition(":")
    prefix = prefix if colon else ""
    value = normalize(exact)
    if prefix in ("after", "before") and value:
        time_ms = parse_time_ms(value, zone_name)
        sign = 1 if prefix == "after" else -1
        return lambda mail: sign * (mail.summary.created_ms - time_ms) >= 0
    if prefix in ("larger", "smaller") and value:
        if not (size := _SIZE.fullmatch(value)):
            raise ValueError(f"invalid size {value!r}: use a form such as 500, 2k or 1.5m")
        limit = float(size[1]) * {None: 1, "k": 1 << 10, "m": 1 << 20}[size[2]]
        sign = 1 if prefix == "larger" else -1
        return lambda mail: sign * (mail.entry.size - limit) > 0
    if prefix == "subject":
        return (lambda mail: exact in _lower(mail.summary.subject)) if exact else None
    fields = ADDRESS_FIELDS if prefix == "addressed" else (prefix,)
    terms: dict[str, Term] = {
        **dict.fromkeys((*ADDRESS_FIELDS, "addressed"), lambda mail: mail.has_address(fields, value)),
        "message-id": lambda mail: value in _lower(mail.summary.message_id),
        "tag": lambda mail: value in map(_lower, mail.entry.tags),
    }
    value = value if prefix in terms else normalize(word)
    return terms.get(prefix, lambda mail: value in mail.text) if value else None


def parse_time_ms(text: str, zone_name: str = "") -> int:
    """Parses YYYY-MM-DD, YYYY/MM/DD or MM/DD/YYYY with an optional time, or a Unix time. Raises ValueError."""
    if text.isdecimal() and len(text) in (10, 13):
        return int(text.ljust(13, "0"))
    zone: tzinfo = UTC
    if zone_name:
        from runtime.time_zones import named_zone  # Imported lazily: few queries name a time zone.

        zone = named_zone(zone_name)
    date = _DATE.fullmatch(_US_DATE.sub(r"\2/\1", text.upper()))
    try:
        if not date and not _BASIC_DATE.fullmatch(text.upper()):  # `fromisoformat` accepts any separator, even a digit.
            raise ValueError
        time = datetime.fromisoformat("{}-{:0>2}-{:0>2}{}".format(*date.groups("")) if date else text.upper())
    except ValueError:
        raise ValueError(f"invalid date {text!r}: use a form such as 2030-12-31 or 2030-12-31T23:59:00Z") from None
    return round(time.replace(tzinfo=time.tzinfo or zone).timestamp() * 1000)
