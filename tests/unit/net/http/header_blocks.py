"""A seeded generator of header blocks for differential tests of the HTTP/1.1 parsers."""

from collections.abc import Iterator, Sequence
from random import Random

_UNUSUAL_BYTES = [b"\r", b"\n", b"\r\n", b"\r\n ", b"\x00", b"\x0b", b"\x7f", b"\xe9", b" ", b"\t", b":", b"%", b","]
FIELDS = [
    (b"Host", [b"a", b"b:80", b"a ", b"a b", b""]),
    (b"Content-Length", [b"0", b"5", b"05", b"5 ", b"+5", b"5,5", b"", b"9" * 19]),
    (b"Connection", [b"keep-alive", b"Keep-Alive", b"close", b"upgrade", b"keep-alive, x-a"]),
    (b"Transfer-Encoding", [b"chunked", b"gzip"]),
    (b"Upgrade", [b"websocket"]),
    (b"Expect", [b"100-continue"]),
    (b"Accept", [b"*/*", b"", b"a: b\t"]),
    (b"X-A", [b"1", b"%b", b"\xe9\x85\xa0"]),
    (b"X-%b", [b"2"]),
    (b"traceparent", [b"00-%b-%b-0%d" % (b"1" * 32, b"2" * 16, flags) for flags in (0, 1)]),
]


def header_blocks(
    seed: int, count: int, required: Sequence[bytes], fields: Sequence[tuple[bytes, Sequence[bytes]]] = FIELDS
) -> Iterator[bytes]:
    """Yields about `count` blocks, each with its empty line. Every layout is used with several sets of values and
    corruptions, so that invalid blocks meet a cached layout. Most blocks have the `required` fields.
    """
    random = Random(seed)
    for _ in range(count // 8):
        chosen = [field for field in fields if field[0] in required and random.random() < 0.95]
        chosen += random.choices(fields, k=random.randrange(5))
        random.shuffle(chosen)
        prefixes = [
            random.choice([name, name.lower(), name.upper()]) + random.choice([b": ", b": ", b":", b":\t "])
            for name, _ in chosen
        ]
        for _ in range(8):
            values = [values[0] if random.random() < 0.6 else random.choice(values) for _, values in chosen]
            text = b"\r\n".join(prefix + value for prefix, value in zip(prefixes, values, strict=True))
            if random.random() < 0.3:
                at = random.randrange(len(text) + 1)
                text = text[:at] + random.choice(_UNUSUAL_BYTES) + text[at + random.randrange(2) :]
            text = b"\r\n" + text + b"\r\n\r\n"
            yield text[2 : text.index(b"\r\n\r\n") + 4]
