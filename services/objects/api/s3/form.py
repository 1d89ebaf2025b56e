"""A streaming parser for `multipart/form-data` (RFC 7578): fields first, then a file of any length."""

import re
from collections.abc import Awaitable, Callable

from services.objects.errors import ErrorCode, S3Error

FIELDS_BYTES_MAX = 64 * 1024
"""The maximum size in bytes of the form fields that precede the file in a POST upload."""
READ_BYTES = 256 * 1024
_BOUNDARY = re.compile(r'multipart/form-data\s*;(?:.*;)?\s*boundary=(?:"([^"]{1,70})"|([^\s;"]{1,70}))', re.IGNORECASE)
_NAME = re.compile(rb'^content-disposition:[^\r\n]*;\s*name="([^"\r\n]*)"', re.IGNORECASE | re.MULTILINE)
_FILE_NAME = re.compile(rb'^content-disposition:[^\r\n]*;\s*filename="([^"\r\n]*)"', re.IGNORECASE | re.MULTILINE)


class MultipartForm:
    """A multipart form. Call `read_fields` first, then read the file with `read_into`."""

    length: int | None = None
    """The file's length in bytes: always None, because a form does not declare it in advance."""

    def __init__(self, read: Callable[[int], Awaitable[bytes]], content_type: str) -> None:
        """Creates a form parser.

        `read(n)` returns 1 to n body bytes, or none at the end. Raises S3Error (MalformedPOSTRequest) if the body is
        not a form.
        """
        match = _BOUNDARY.match(content_type)
        if match is None:
            raise malformed_form_error()
        self._read = read
        quoted, unquoted = match.groups()
        self._delimiter = b"\r\n--" + (quoted or unquoted).encode("latin-1")
        self._rest = b"\r\n"
        """Unconsumed input. Starts with CRLF because the first delimiter is not preceded by one."""
        self._has_ended = False
        self.file_name = ""

    async def read_fields(self) -> dict[str, str]:
        """Returns the fields before the file, by lower-case name. Raises S3Error (MalformedPOSTRequest)."""
        fields: dict[str, str] = {}
        left = FIELDS_BYTES_MAX
        await self._read_until(self._delimiter, left)
        while True:
            head = await self._read_until(b"\r\n\r\n", left)
            name = _NAME.search(head)
            if name is None:  # also when the form ends without a file
                raise malformed_form_error()
            if name[1].lower() == b"file":
                file_name = _FILE_NAME.search(head)
                self.file_name = _decode_utf8(file_name[1]) if file_name else ""
                return fields
            value = await self._read_until(self._delimiter, left - len(head))
            left -= len(head) + len(value)
            fields[_decode_utf8(name[1]).lower()] = _decode_utf8(value)

    async def _read_until(self, end: bytes, size_max: int) -> bytes:
        """Returns the bytes before `end`, and consumes `end` as well."""
        while (position := self._rest.find(end)) < 0:
            if len(self._rest) > size_max:
                raise malformed_form_error()
            more = await self._read(READ_BYTES)
            if not more:
                raise malformed_form_error()
            self._rest += more
        data = self._rest[:position]
        self._rest = self._rest[position + len(end) :]
        if position > size_max:
            raise malformed_form_error()
        return data

    async def read_into(self, buffer: memoryview) -> int:
        """Fills the buffer with file data, unless the file ends first. Raises S3Error."""
        filled = 0
        while filled < len(buffer) and not self._has_ended:
            position = self._rest.find(self._delimiter)
            # Without a complete delimiter, the last bytes are held back, because they may be the beginning of one.
            held_back = len(self._delimiter) - 1
            available = position if position >= 0 else max(0, len(self._rest) - held_back)
            size = min(available, len(buffer) - filled)
            buffer[filled : filled + size] = self._rest[:size]
            self._rest = self._rest[size:]
            filled += size
            if size < available:
                break
            if position >= 0:
                self._has_ended = True
            elif filled < len(buffer):
                more = await self._read(READ_BYTES)
                if not more:
                    raise S3Error(ErrorCode.INCOMPLETE_BODY)
                self._rest += more
        return filled


def malformed_form_error() -> S3Error:
    """Returns the MalformedPOSTRequest error for a body that is not a multipart form with a file."""
    return S3Error(ErrorCode.MALFORMED_POST_REQUEST)


def _decode_utf8(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError as error:
        raise malformed_form_error() from error
