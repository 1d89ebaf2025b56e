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
_SIZE_UNITS = {None: 1, "k": 1 << 10, "m": 1 << 20}
_UNIX_S_DIGITS = 10
_UNIX_MS_DIGITS = 13


@dataclass
class Candidate:
    """A message that is being matched. Its records are read when a term needs them."""

    state: InboxState
    mail_id: str
    entry: Entry
    cost_us: int = 5
    """The approximate CPU time of one term. Each read adds to it, so that the search yields to other tasks in time."""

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
        texts = []
        for field in fields:
            texts += [f"{mailbox.name} {mailbox.address}" for mailbox in addresses[field]]
        self.cost_us += sum(map(len, texts)) // 8
        return any(value in normalize(text) for text in texts)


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
    words = _TERM.findall(query[:QUERY_CHARS_MAX])
    if len(query) > QUERY_CHARS_MAX or len(words) > TERMS_MAX:
        raise ValueError(f"a query can have at most {QUERY_CHARS_MAX} characters and {TERMS_MAX} terms")
    terms = []
    for quoted in words:
        word = _lower(quoted.replace('"', "").strip())
        is_negated = len(word) > 1 and word.startswith(("-", "!"))
        if is_negated:
            word = word[1:]
        term = _parse_term(word, zone_name)
        if term is not None:
            terms.append(_negate(term) if is_negated else term)
    return terms


def _negate(term: Term) -> Term:
    return lambda mail: not term(mail)


def _parse_term(word: str, zone_name: str) -> Term | None:
    """Returns the predicate of a lowercase term, or None if it has no value."""
    if flag := _FLAGS.get(word.removesuffix("s")):
        return flag
    prefix, colon, exact = word.partition(":")
    if not colon:
        return _text_term(word)
    value = normalize(exact)
    match prefix:
        case "after" if value:
            start_ms = parse_time_ms(value, zone_name)
            return lambda mail: mail.summary.created_ms >= start_ms
        case "before" if value:
            end_ms = parse_time_ms(value, zone_name)
            return lambda mail: mail.summary.created_ms <= end_ms
        case "larger" if value:
            lower_bound = _parse_size(value)
            return lambda mail: mail.entry.size > lower_bound
        case "smaller" if value:
            upper_bound = _parse_size(value)
            return lambda mail: mail.entry.size < upper_bound
        case "subject":
            if not exact:
                return None
            return lambda mail: exact in _lower(mail.summary.subject)
        case "addressed":
            return _unless_empty(value, lambda mail: mail.has_address(ADDRESS_FIELDS, value))
        case _ if prefix in ADDRESS_FIELDS:
            return _unless_empty(value, lambda mail: mail.has_address((prefix,), value))
        case "message-id":
            return _unless_empty(value, lambda mail: value in _lower(mail.summary.message_id))
        case "tag":
            return _unless_empty(value, lambda mail: value in map(_lower, mail.entry.tags))
    return _text_term(word)


def _unless_empty(value: str, term: Term) -> Term | None:
    return term if value else None


def _text_term(word: str) -> Term | None:
    value = normalize(word)
    return _unless_empty(value, lambda mail: value in mail.text)


def _parse_size(text: str) -> float:
    """Returns a size in bytes. Raises ValueError."""
    size = _SIZE.fullmatch(text)
    if size is None:
        raise ValueError(f"invalid size {text!r}: use a form such as 500, 2k or 1.5m")
    number, unit = size.groups()
    return float(number) * _SIZE_UNITS[unit]


def parse_time_ms(text: str, zone_name: str = "") -> int:
    """Parses YYYY-MM-DD, YYYY/MM/DD or MM/DD/YYYY with an optional time, or a Unix time. Raises ValueError."""
    if text.isdecimal() and len(text) == _UNIX_S_DIGITS:
        return int(text) * 1000
    if text.isdecimal() and len(text) == _UNIX_MS_DIGITS:
        return int(text)
    zone: tzinfo = UTC
    if zone_name:
        from runtime.time_zones import named_zone  # Imported lazily: few queries name a time zone.

        zone = named_zone(zone_name)
    try:
        time = _parse_date(text.upper())
    except ValueError:
        raise ValueError(f"invalid date {text!r}: use a form such as 2030-12-31 or 2030-12-31T23:59:00Z") from None
    if time.tzinfo is None:
        time = time.replace(tzinfo=zone)
    return round(time.timestamp() * 1000)


def _parse_date(text: str) -> datetime:
    """Parses an uppercase date with an optional time. Raises ValueError."""
    year_first = _US_DATE.sub(r"\2/\1", text)
    if date := _DATE.fullmatch(year_first):
        year, month, day, time = date.groups("")
        return datetime.fromisoformat(f"{year}-{month:0>2}-{day:0>2}{time}")
    if not _BASIC_DATE.fullmatch(text):  # `fromisoformat` accepts any separator before the time, even a digit.
        raise ValueError
    return datetime.fromisoformat(text)
