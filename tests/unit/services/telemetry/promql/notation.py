"""Reads the series notation of promqltest and of `promtool test rules`: `name{label="value"} 1 2+3x4 _ _x3 stale`."""

import re
import struct

import numpy as np

from services.telemetry.histogram import Histogram, add
from services.telemetry.promql.literals import unquote
from services.telemetry.series import NAME_LABEL, STALE_BITS, Labels

STALE: float = struct.unpack("<d", struct.pack("<q", STALE_BITS))[0]

_STRING = r""""(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'"""
_SERIES = re.compile(rf"\s*([a-zA-Z_:][\w:]*)?(?:\s*\{{(?!\{{)((?:{_STRING}|[^}}])*)\}})?(.*)", re.DOTALL)
_LABEL = re.compile(rf"(\w+|{_STRING})(?:\s*=\s*({_STRING}))?")
_NUMBER = r"(?:[0-9.]+(?:e[-+]?[0-9]+)?|inf|nan)"
_EXPANSION = re.compile(rf"([-+]?{_NUMBER})([-+]{_NUMBER})?x([0-9]+)", re.IGNORECASE)
_WORD = re.compile(r"\{\{([^}]*)\}\}(?:([-+])\{\{([^}]*)\}\})?(?:x([0-9]+))?|\S+")
_FIELD = re.compile(r"(\w+):\s*(\[[^]]*\]|\S+)")


def split_series(line: str) -> tuple[Labels, str]:
    """Returns the labels at the start of a line, and the rest of the line."""
    found = _SERIES.fullmatch(line)
    assert found is not None
    name, body, rest = found.groups("")
    labels = {NAME_LABEL: name}
    for key, value in _LABEL.findall(body):
        text = unquote(key) if key[0] in "\"'" else key
        labels.update({text: unquote(value)} if value else {NAME_LABEL: text})
    return tuple(sorted(pair for pair in labels.items() if pair[1])), rest


def parse_histogram(text: str) -> Histogram:
    """Parses the text between `{{` and `}}`, without validating it. Raises ValueError for custom buckets."""
    fields = dict(_FIELD.findall(text))
    if fields.get("schema") == "-53":
        raise ValueError("custom buckets are not supported")
    buckets = sorted(
        (sign * ((1 << 20) + index), float(count))
        for sign, prefix in ((1, ""), (-1, "n_"))
        for index, count in enumerate(
            fields.get(f"{prefix}buckets", "").strip("[]").split(), int(fields.get(f"{prefix}offset", 0))
        )
        if float(count)
    )
    numbers = [float(fields.get(name, 0)) for name in ("count", "sum", "z_bucket_w", "z_bucket")]
    keys = np.array([key for key, _ in buckets], "<i4")
    counts = np.array([count for _, count in buckets], "<f8")
    return Histogram(int(fields.get("schema", 0)), *numbers, keys.tobytes(), counts.tobytes())


def parse_values(text: str) -> list[float | Histogram | None]:
    """Returns one value per interval, or None for a missing sample. Raises ValueError for custom buckets."""
    values: list[float | Histogram | None] = []
    for match in _WORD.finditer(text):
        word = match[0]
        if match[1] is not None:
            histogram = parse_histogram(match[1])
            step = parse_histogram(match[3] or "")
            for _ in range(int(match[4] or 0) + 1):
                values.append(histogram)
                if match[2]:
                    histogram = add([histogram, step]) if match[2] == "+" else add([histogram], step)
            continue
        if word[0] == "_":
            values += [None] * int(word[2:] or 1)
        elif found := _EXPANSION.fullmatch(word):
            value = float(found[1])
            increment = float(found[2] or 0)
            for _ in range(int(found[3]) + 1):
                values.append(value)
                value += increment
        else:
            values.append(STALE if word == "stale" else float(word))
    return values


def parse_series(line: str) -> tuple[Labels, list[float | Histogram | None]]:
    """Returns the labels and the values of one series."""
    labels, rest = split_series(line)
    return labels, parse_values(rest)
