"""Parses and decodes the header of a message or MIME part. It accepts any bytes, within fixed limits."""

import re
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from email.errors import HeaderParseError
from email.header import decode_header
from email.message import Message
from encodings.aliases import aliases
from itertools import islice
from typing import Any

from services.notifications.mail.state import Address

HEADER_BYTES_MAX = 128 << 10
FIELD_CHARS_MAX = 16 << 10
PARAMETER_CHARS_MAX = 4 << 10
PARAMETERS_MAX = 100
ADDRESSES_MAX = 1000
ENCODED_WORDS_MAX = 400

_FIELD_START = r"([!-9;-~]++)[ \t]*+:"
_LINE = rf"(?:{_FIELD_START}|[ \t]|From )[^\n]*\n?"
_UNINDENTED_LINES = rf"(?:(?<=;\n)|(?<=;\r\n))[^\r\n]+\r*\n?|(?:[^\r\n]{{1,998}}+\r?\n){{1,4}}?(?={_FIELD_START})"
"""Continuation lines without the leading space: they follow a semicolon, or another field follows them."""


def _header_pattern(later_line: str) -> re.Pattern[bytes]:
    """Returns the pattern of a byte order mark, up to 2,000 lines in group 1, and an empty line. All are optional."""
    return re.compile(rf"(?:\xef\xbb\xbf)?((?:{_LINE}(?:{later_line}){{0,1999}})?)(?P<empty_line>\r*\n)?".encode())


_HEADER = _header_pattern(f"{_LINE}|{_UNINDENTED_LINES}")
_STRICT_HEADER = _header_pattern(_LINE)
_FIELD = re.compile(rf"(?<![^\n]){_FIELD_START}")
_ENCODED_WORD = re.compile(r"=\?[^?\s]+\?[qQbB]\?[ ->@-~]*\?=")
_ENCODED_WORDS = re.compile(rf"{_ENCODED_WORD.pattern}(?:[ \t]*{_ENCODED_WORD.pattern})*")
_MAILBOX = re.compile(
    r'(?<![^,;])(?:[^"(<,;:@=\[]*+:)?'
    r'((?>"(?>[^"\\]+|\\.)*+"?|\([^)<]*\)?|<[^>]*>?|[^"(<,;]+)*+)'
)
"""An item of an address list, without the name of its group."""
_NAME_WITH_COMMA = re.compile(r'=\?[\w*-]{1,40}\?[qQ]\?[^?"<>]{1,200}\?=(?=[^",;<@]{0,100}<| =\?)')
"""An encoded word of a display name, in which some senders do not encode commas."""
_COMMENT = re.compile(r"\(((?>[^()]+|\([^()]*\)?)*+)\)?")
_QUOTED_OR_COMMENT = re.compile(r'"(?>[^"\\]+|\\.)*+(")?|\((?>[^()]+|\([^()]*+\)?)*+(\))?')
"""A quoted string or a comment. No group matches if it is not closed."""
_ADDRESS_DELIMITER = re.compile(r"[\s<>]")
_QUOTING = re.compile(r'\\(.)|"')
_SURROGATE = re.compile("[\ud800-\udfff]")
_LABEL_NOISE = re.compile(r"\A(?:x-)+|[^a-z0-9]")
_LABEL_SUFFIX = re.compile(r"[(*].*")
"""A comment, or the language of RFC 2231."""
_UNSAFE_CODECS = {"ascii", "mbcs", "rot_13", "utf_32"}
_SUPERSETS = {
    "cp874": "tis_620 iso8859_11 windows-874 dos-874",
    "cp932": "shift_jis windows-31j",
    "cp949": "euc_kr windows-949 ks_c_5601-1989",
    "cp950": "big5 cn-big5",
    "cp1252": "latin_1",
    "cp1254": "iso8859_9",
    "euc_jis_2004": "euc_jp",
    "gb18030": "gb2312 gbk gb_2312-80",
    "iso2022_jp_ext": "iso2022_jp",
    "iso8859_8": "iso-8859-8-i iso-8859-8-e",
    "koi8_r": "koi8",
    "koi8_u": "koi8-u koi8-ru",
    "mac_cyrillic": "mac-ukrainian",
    "mac_roman": "mac",
    "utf_16_be": "utf_16",
}
"""Codecs, with the narrower codecs that senders name instead (as in WHATWG Encoding) and labels that Python lacks."""
_PREFERRED = {name: codec for codec, names in _SUPERSETS.items() for name in names.split()}


def _codecs_by_label() -> dict[str, str]:
    codecs = {}
    for alias, codec in (aliases | _PREFERRED).items():
        if codec in _UNSAFE_CODECS or codec.endswith("_codec"):
            continue
        for label in (alias, codec):
            codecs[_LABEL_NOISE.sub("", label)] = _PREFERRED.get(codec, codec)
    return codecs


_CODECS = _codecs_by_label()
"""The codecs by charset name. Python's own lookup also finds codecs that are not charsets, and caches every name."""


def choose_codec(data: bytes, charset: str) -> str:
    """Returns the codec of a declared charset. Text in ASCII or in an unknown charset is read as UTF-8."""
    label = _LABEL_SUFFIX.sub("", charset[:40]).lower()
    label = _LABEL_NOISE.sub("", label)
    if label == "utf16" and data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        return "utf_16"
    codec = _CODECS.get(label, "utf_8")
    if codec == "utf_7" and len(data) > HEADER_BYTES_MAX:  # Its incremental decoder takes quadratic time.
        return "utf_8"
    return codec


def decode_text(data: bytes, charset: str = "") -> str:
    """Decodes a short text, with replacement characters for invalid bytes."""
    try:
        text = data.decode(choose_codec(data, charset), "replace")
    except RuntimeError:  # The ISO 2022 codecs raise it for some escape sequences.
        text = data.decode("ascii", "replace")
    return valid_text(text)


def valid_text(text: str) -> str:
    """Replaces lone surrogates, which cannot be stored."""
    return _SURROGATE.sub("\ufffd", text)


def decode_words(value: str) -> str:
    """Decodes the encoded words of RFC 2047. Malformed ones, and those beyond `ENCODED_WORDS_MAX`, stay as they are."""

    def decode(words: re.Match[str]) -> str:
        try:
            pieces = decode_header(words[0])
        except HeaderParseError:
            return words[0]
        texts = []
        for data, charset in pieces:
            texts.append(data if isinstance(data, str) else decode_text(data, charset or ""))
        return "".join(texts)

    excess_words = islice(_ENCODED_WORD.finditer(value), ENCODED_WORDS_MAX, None)
    first_excess_word = next(excess_words, None)
    end = first_excess_word.start() if first_excess_word else len(value)
    return _ENCODED_WORDS.sub(decode, value[:end]) + value[end:]


def _decode_whole(value: str, required: str = "") -> str:
    """Decodes a structured field that consists only of encoded words, as Python's `compat32` policy writes it.

    The field stays encoded unless its text contains `required`.
    """
    if len(value) > FIELD_CHARS_MAX or not _ENCODED_WORDS.fullmatch(value):
        return value
    text = decode_words(value)
    if required not in text:
        return value
    return " ".join(text.splitlines())


def _has_only(mailbox: str, address: str) -> bool:
    """Returns whether `address` is the only address of a mailbox, apart from closed quoted strings and comments."""

    def blank_out(quoted: re.Match[str]) -> str:
        is_closed = quoted.lastindex is not None
        return " " if is_closed else " @ "  # An unclosed one may hide an address.

    words = _ADDRESS_DELIMITER.split(_QUOTED_OR_COMMENT.sub(blank_out, mailbox))
    return {word for word in words if "@" in word} == {address}


def _clean_content_field(value: str) -> str:
    """Returns a Content-Type or Content-Disposition within the limits, and without comments in its first word."""
    kind, *parameters = _decode_whole(value[:PARAMETER_CHARS_MAX]).split(";")
    without_comments = _COMMENT.sub("", kind)
    if "=" not in without_comments:  # Otherwise it is a parameter, whose value may contain parentheses.
        kind = without_comments
    return ";".join([kind, *parameters[:PARAMETERS_MAX]])


def _split_mailbox(mailbox: str) -> tuple[str, str]:
    """Returns the display name and the address of `NAME <ADDRESS>`, `ADDRESS (NAME)` or an encoded name."""
    if _ENCODED_WORDS.fullmatch(mailbox):
        return mailbox, ""
    display_name, bracket, rest = mailbox.rpartition("<")
    address, _, after_address = rest.partition(">")
    is_in_comment = after_address.strip().startswith(")")
    if bracket and not is_in_comment:
        return display_name, address
    return " ".join(_COMMENT.findall(mailbox)), _COMMENT.sub("", mailbox)


class Header:
    """The header at `raw[start:end]`. Lines beyond the limits count as the body."""

    def __init__(self, raw: bytes, start: int, end: int) -> None:
        match = _HEADER.match(raw, start, min(end, start + HEADER_BYTES_MAX))
        if match and not match["empty_line"]:  # The unindented lines are the body.
            match = _STRICT_HEADER.match(raw, start, match.end())
        assert match is not None, "the pattern matches an empty header"
        self.end = match.end()
        self.is_complete = bool(match["empty_line"]) or self.end == len(raw)
        """Whether it ends with an empty line or the message, rather than at a limit or a malformed line."""
        self.fields: dict[str, list[str]] = {}
        """The unfolded values by lowercase name."""
        self.spellings: dict[str, str] = {}
        """The first spelling of each lowercase name."""
        lines = decode_text(match[1].replace(b"\r", b""))
        # The result is the text before the first field, followed by alternating names and values.
        pieces = _FIELD.split(lines)
        for name, value in zip(pieces[1::2], pieces[2::2], strict=True):
            unfolded = " ".join(map(str.strip, value.split("\n")))
            self.fields.setdefault(name.lower(), []).append(unfolded.strip())
            self.spellings.setdefault(name.lower(), name)
        self._message = Message()
        for name in ("content-type", "content-disposition"):
            if name in self.fields:
                self._message[name] = _clean_content_field(self.get(name))
        self.content_type = self._message.get_content_type()
        self.disposition = self._message.get_content_disposition()

    def get(self, name: str) -> str:
        """Returns the first value of a field within the length limit, or an empty string."""
        values = self.fields.get(name, [""])
        return values[0][:FIELD_CHARS_MAX]

    def parameter(self, name: str, field: str = "content-type") -> str:
        try:
            values: list[Any] = [value for key, value in self._message.get_params([], field) if key.lower() == name]
        except (TypeError, ValueError):  # The library fails on some malformed continuations of RFC 2231.
            return ""
        for value in values:
            if isinstance(value, tuple):  # `name*` overrides `name`.
                charset, _, text = value
                return decode_text(text.encode("latin-1", "replace"), charset or "")
        return str(values[0]) if values else ""

    def addresses(self, name: str, *, is_strict: bool = False) -> list[Address]:
        """Returns the addresses of a field. `getaddresses` returns none if any of them is malformed.

        With `is_strict`, it raises ValueError for an item that has no address, or that may have more than one.
        """
        whole = ", ".join(_decode_whole(value, "@") for value in self.fields.get(name, ()))
        whole = _NAME_WITH_COMMA.sub(lambda word: word[0].replace(",", "=2C").replace(";", "=3B"), whole)
        items = [item for item in _MAILBOX.findall(whole, 0, FIELD_CHARS_MAX) if item.strip()]
        if len(whole) > FIELD_CHARS_MAX and len(items) > 1:
            items.pop()  # The last address may be incomplete.
        addresses = []
        for item in items[:ADDRESSES_MAX]:
            mailbox = _decode_whole(item.strip(), "@")
            display_name, address = _split_mailbox(mailbox)
            address = address.strip()
            if is_strict and not _has_only(mailbox, address):
                raise ValueError(f"Illegal address {mailbox[:100]!a} in the header {name.title()!a}.")
            unquoted = _QUOTING.sub(r"\1", display_name.strip())
            addresses.append(Address(decode_words(unquoted), address))
        return addresses
