"""Parses and decodes the header of a message or MIME part. It accepts any bytes, and limits what the library sees."""

import re
from email.errors import HeaderParseError
from email.header import decode_header
from email.parser import HeaderParser
from email.utils import getaddresses
from encodings import normalize_encoding
from encodings.aliases import aliases

from services.notifications.mail.state import Address

HEADER_BYTES_MAX = 128 << 10
FIELD_CHARS_MAX = 16 << 10
PARAMETER_CHARS_MAX = 4 << 10
PARAMETERS_MAX = 100
ADDRESSES_MAX = 1000
ADDRESS_DELIMITERS_MAX = 3000
"""The number of delimiters in an address field that are parsed. The library takes quadratic time for a group."""

_HEADER = re.compile(rb"((?:(?:[!-9;-~]+:|[ \t]|From )[^\n]*\n?){0,2000})(?:\r*\n)?")
_ENCODED_WORDS = re.compile(r"=\?[^?\s]+\?[qQbB]\?[ ->@-~]*\?=(?:[ \t]*=\?[^?\s]+\?[qQbB]\?[ ->@-~]*\?=)*")
_ADDRESSES = re.compile(rf'(?:[^][()<>@,:;"]*+.?){{0,{ADDRESS_DELIMITERS_MAX}}}')
_SURROGATE = re.compile("[\ud800-\udfff]")
_UNSAFE_CODECS = {"ascii", "mbcs", "rot_13", "utf_16", "utf_32", "utf_7"}
_CODECS = {
    name: codec
    for alias, codec in (aliases | {"koi8_u": "koi8_u", "windows_874": "cp874", "ks_c_5601_1987": "cp949"}).items()
    for name in (alias, codec)
    if codec not in _UNSAFE_CODECS and not codec.endswith("_codec")
} | {"gb2312": "gb18030", "gbk": "gb18030", "utf_16": "utf_16_be"}
"""The codecs by charset name. Python's own lookup also finds codecs that are not charsets, and caches every name."""


def choose_codec(data: bytes, charset: str) -> str:
    """Returns the codec for text in `charset`. If that is unknown or ASCII, it is UTF-8 or else Windows-1252."""
    if data[:2] in (b"\xff\xfe", b"\xfe\xff") and charset.lower() == "utf-16":
        return "utf_16"
    if codec := _CODECS.get(normalize_encoding(charset[:40].lower())):
        return codec
    try:
        data.decode()
    except UnicodeDecodeError as error:
        return "utf_8" if error.reason == "unexpected end of data" and len(data) > HEADER_BYTES_MAX else "cp1252"
    return "utf_8"


def decode_text(data: bytes, charset: str = "") -> str:
    """Decodes a short text, with replacement characters for invalid bytes."""
    try:
        return data.decode(choose_codec(data, charset), "replace")
    except RuntimeError:  # The ISO 2022 codecs raise it for some escape sequences.
        return data.decode("cp1252", "replace")


def valid_text(text: str) -> str:
    """Replaces lone surrogates, which cannot be stored."""
    return _SURROGATE.sub("\ufffd", text)


def decode_words(value: str) -> str:
    """Decodes the encoded words of RFC 2047. Malformed ones stay as they are."""

    def decode(words: re.Match[str]) -> str:
        try:
            pieces = decode_header(words[0])
        except HeaderParseError:
            return words[0]
        return "".join(data if isinstance(data, str) else decode_text(data, name or "") for data, name in pieces)

    return _ENCODED_WORDS.sub(decode, value)


class Header:
    """The header at `raw[start:end]`. Lines beyond the limits count as the body."""

    def __init__(self, raw: bytes, start: int, end: int) -> None:
        match = _HEADER.match(raw, start, min(end, start + HEADER_BYTES_MAX))
        assert match is not None, "the pattern matches an empty header"
        self.end = match.end()
        self.fields: dict[str, list[str]] = {}
        """The unfolded values by lowercase name."""
        self._message = HeaderParser().parsestr(decode_text(match[1].replace(b"\r", b"")))
        for name, value in self._message.raw_items():
            self.fields.setdefault(name.lower(), []).append(value.replace("\n", "").strip())
        for name in ("content-type", "content-disposition"):
            if name in self.fields:
                parameters = self.get(name)[:PARAMETER_CHARS_MAX].split(";")[: 1 + PARAMETERS_MAX]
                self._message.replace_header(name, ";".join(parameters))
        self.content_type = self._message.get_content_type()
        self.disposition = self._message.get_content_disposition()

    def get(self, name: str) -> str:
        return self.fields.get(name, [""])[0][:FIELD_CHARS_MAX]

    def parameter(self, name: str, field: str = "content-type") -> str:
        try:
            value = self._message.get_param(name, "", field)
        except (TypeError, ValueError):  # The library fails on some malformed continuations of RFC 2231.
            return ""
        return value if isinstance(value, str) else decode_text(value[2].encode("latin-1", "replace"), value[0] or "")

    def addresses(self, name: str) -> list[Address]:
        """Returns the addresses of a field. A malformed field is returned as a display name."""
        whole = ", ".join(self.fields.get(name, ())).strip(", ")
        value = next(_ADDRESSES.finditer(whole, 0, FIELD_CHARS_MAX))[0]
        if value != whole:
            value = value.rpartition(",")[0] or value  # The last address may be incomplete.
        try:
            pairs = getaddresses([value])[:ADDRESSES_MAX]
        except RecursionError:  # Deeply nested comments or groups.
            pairs = []
        found = [Address(decode_words(display_name), address) for display_name, address in pairs if address]
        return found if found or not value or value.endswith(";") else [Address(decode_words(value), "")]
