"""The data that clients store. Every object's bytes are unique, so an ETag identifies the write."""

import random
from collections.abc import Sequence
from hashlib import md5
from typing import NamedTuple

from lab.sim.scenario_config import GuaranteeViolation


class Content(NamedTuple):
    """The data of an object that a simulated client wrote."""

    name: str
    """The name of the write that produced the data, which consists of the client's name and a number."""
    size: int
    part_sizes: Sequence[int] = ()
    """The size of each part of a multipart upload; empty for any other upload."""

    @property
    def data(self) -> bytes:
        """The object's bytes, which begin with the name of the call that wrote them."""
        begin = self.name.encode() + b" "
        return begin + random.Random(self.name).randbytes(self.size - len(begin))

    @property
    def parts(self) -> list[bytes]:
        data = self.data
        parts = list[bytes]()
        start = 0
        for size in self.part_sizes:
            parts.append(data[start : start + size])
            start += size
        return parts

    @property
    def etag(self) -> str:
        """The S3 ETag, without quotes."""
        if not self.part_sizes:
            return etag(self.data)
        digests = b"".join(md5(part, usedforsecurity=False).digest() for part in self.parts)
        return f"{etag(digests)}-{len(self.part_sizes)}"


class ContentRegistry:
    """The data of every object that the simulated clients have written, by ETag."""

    def __init__(self) -> None:
        self._written: dict[str, Content] = {}

    def add(self, content: Content) -> str:
        """Records the content that a client writes to an object, and returns its ETag."""
        tag = content.etag
        self._written[tag] = content
        return tag

    def find(self, where: str, tag: str) -> Content:
        """Returns the content with an ETag. Raises InvariantViolation if it was never written."""
        content = self._written.get(tag.strip('"'))
        if content is None:
            raise GuaranteeViolation(f"{where} has the ETag {tag}, which no client has written")
        return content

    def check(self, where: str, tag: str, data: bytes, start: int = 0, end: int | None = None) -> Content:
        """Compares the bytes read from [`start`, `end`) with those written. Raises InvariantViolation."""
        content = self.find(where, tag)
        expected = content.data[start:end]
        if data == expected:
            return content
        if len(data) != len(expected):
            raise GuaranteeViolation(f"{where}: {len(data)} bytes of {content.name} instead of {len(expected)}")
        at = next(place for place in range(len(data)) if data[place] != expected[place])
        others = (other.name for other in self._written.values() if data[at : at + 32] in other.data)
        whose = next(others, "nobody")
        raise GuaranteeViolation(f"{where}: byte {start + at} of {content.name} is wrong: it is of {whose}")


def etag(data: bytes) -> str:
    """Returns the ETag of a single-part upload."""
    return md5(data, usedforsecurity=False).hexdigest()
