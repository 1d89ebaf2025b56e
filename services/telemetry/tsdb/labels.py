"""Label sets: their canonical form, their limits, and a cache of parsed label sets."""

from collections.abc import Callable, Iterable
from functools import lru_cache

from services.telemetry.series import NAME_LABEL, Labels

LABELS_MAX = 64
LABEL_BYTES_MAX = 4096
"""Maximum UTF-8 bytes of all label names and values of a series."""
CACHE_BYTES_MAX = 64 << 20
_CACHE_ENTRY_BYTES = 256
_PAIR_BYTES = 160
"""The object headers of a label pair that is not shared with an earlier series."""
_INTERNED_CHARACTERS_LIMIT = 256


@lru_cache(maxsize=1 << 15)
def _intern_label_pair(pair: tuple[str, str]) -> tuple[str, str]:
    return pair


def make_labels(pairs: Iterable[tuple[str, str]]) -> Labels:
    """Sorts labels and drops those with empty values. Short pairs share their memory with other series."""
    labels = []
    for pair in sorted(pairs):
        name, value = pair
        if value:
            is_short = len(name) + len(value) < _INTERNED_CHARACTERS_LIMIT
            labels.append(_intern_label_pair(pair) if is_short else pair)
    return tuple(labels)


def metric_name(labels: Labels) -> str:
    """Returns the metric name, or an empty string if there is none."""
    for name, value in labels:
        if name == NAME_LABEL:
            return value
    return ""


def labels_size_bytes(labels: Labels) -> int:
    """Returns the total bytes of all label names and values. Raises UnicodeEncodeError for invalid Unicode."""
    return len("".join([name + value for name, value in labels]).encode())


def label_validation_error(labels: Labels) -> str:
    """Returns the reason that a series cannot be stored, or an empty string."""
    if len(labels) > LABELS_MAX:
        return f"a series has more than {LABELS_MAX} labels"
    try:
        if labels_size_bytes(labels) > LABEL_BYTES_MAX:
            return f"the labels of a series exceed {LABEL_BYTES_MAX} bytes"
    except UnicodeEncodeError:
        return "a label is not valid UTF-8"
    previous = ""
    for name, value in labels:
        if name <= previous or not value:
            return "a series has an empty, duplicate or unsorted label"
        previous = name
    return "" if metric_name(labels) else "a series has no metric name"


class LabelCache(dict[bytes, Labels]):
    """Maps the wire form of a series to its labels, and parses it on a miss. The cache is cleared when it is full."""

    def __init__(self, parse: Callable[[bytes], Labels]) -> None:
        self._parse = parse
        self._bytes = 0

    def __missing__(self, key: bytes) -> Labels:
        misses_before = _intern_label_pair.cache_info().misses
        labels = self._parse(key)
        if not labels:
            return labels
        new_pairs = _intern_label_pair.cache_info().misses - misses_before
        self._bytes += 2 * len(key) + _PAIR_BYTES * new_pairs + _CACHE_ENTRY_BYTES
        if self._bytes > CACHE_BYTES_MAX:
            self.clear()
            self._bytes = 0
        self[key] = labels
        return labels
