"""Masks the values that are no evidence of a bug, even if two runs without faults agree on them."""

import re
from collections.abc import Collection, Sequence

from orrery.explore.state.fields import MASK, Field

_UUID = r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"
_TIME_OF_DAY = r"[0-9]{2}:[0-9]{2}:[0-9]{2}(?:[.,][0-9]{1,9})?(?:Z|[+-][0-9]{2}(?::?[0-9]{2})?)?"
_DATE = rf"[0-9]{{4}}[-/][0-9]{{2}}[-/][0-9]{{2}}(?:[T ]{_TIME_OF_DAY})?"
_UNIX_TIME = r"(?:1[5-9]|2[01])[0-9]{8}(?:[0-9]{3}){0,3}(?:\.[0-9]{1,12})?"
"""The years 2017 to 2039 in seconds, milliseconds, microseconds or nanoseconds."""
_HEXADECIMAL = r"(?=[0-9]{0,255}[a-f])[0-9a-f]{16,256}|0x[0-9a-f]{6,16}"
_GENERATED = re.compile(rf"(?<![^\W_])(?:{_UUID}|{_DATE}|{_TIME_OF_DAY}|{_HEXADECIMAL}|{_UNIX_TIME})(?![^\W_])")
_MEASUREMENT_NAME = re.compile(r"(?i)(?:^|[._])(?:duration|elapsed|latency|took|pid)(?:_?(?:ms|s|seconds))?$")
_ATTEMPTS = "attempts?|retry|retries|retried|tries|stalled|ats|atm|stc"
"""The counters that a correct recovery increments. The abbreviations are BullMQ's."""
_ATTEMPTS_NAME = re.compile(rf"(?i)(?:^|\.)(?:{_ATTEMPTS})(?:_?(?:count|counter|made|started))?$")
_LOG_NAME = re.compile(r"(?i)[\W_](?:logs?|history|audit)$")
_EVENTS_NAME = re.compile(r"(?i)[\W_]events$")
_ID_NAME = re.compile(r"(?:^|[._])(?:id|pk|member|element|key|[0-9]{1,9})$|[a-z](?:Id|ID)$")
_INTEGER = re.compile(r"(?<![^\W_])[0-9]++(?![^\W_])")
_NUMBER = re.compile(r"-?[0-9]++(?:\.[0-9]++)?")
_SEGMENT = re.compile(r"[:/.| ]|[^:/.| ]++")
"""A separator, or the text between two. Hyphens and underscores do not separate, because random names contain them."""


def mask_text(text: str, *, masks_ids: bool) -> str:
    """Masks each UUID, time and long hexadecimal number. With `masks_ids`, it also masks each integer."""
    text = _GENERATED.sub(MASK, text)
    return _INTEGER.sub(MASK, text) if masks_ids else text


def mask_fields(fields: Sequence[Field], *, masks_ids: bool) -> list[Field]:
    """Masks the paths and values of an entry. With `masks_ids`, it also masks the integers that can be IDs."""
    masked = []
    for path, value in fields:
        if _MEASUREMENT_NAME.search(path) or _ATTEMPTS_NAME.search(path):
            continue
        is_quantity = _NUMBER.fullmatch(value) is not None and not _ID_NAME.search(path)
        masked_path = mask_text(path, masks_ids=masks_ids)
        masked_value = mask_text(value, masks_ids=masks_ids and not is_quantity)
        masked.append((masked_path, masked_value))
    return masked


def split_database(place: str) -> tuple[str, str]:
    """Returns a place without its database, and the database. That is empty for the default one."""
    name, _, database = place.partition(" (database ")
    return name, database.removesuffix(")")


def is_log(place: str, *, has_new_entries: bool) -> bool:
    """Returns whether a place is named like a log, to which a correct recovery may add entries.

    Events are often the application's data, as in `payment_events`. They count as a log only if they have an entry that
    no correct run has, such as BullMQ's `stalled`.
    """
    name, _ = split_database(place)
    if _EVENTS_NAME.search(name):
        return has_new_entries
    return _LOG_NAME.search(name) is not None


class NameMasks:
    """Masks the part of a name that differs between runs, such as the random part of `session:kX3_f:user`."""

    def __init__(self, runs: Sequence[Collection[str]]) -> None:
        """`runs` has the names of each run."""
        self._stable = set.intersection(*map(set, runs))
        stable_segments = set.intersection(*map(_list_segments, runs))
        affixes = set()
        for name in set().union(*runs) - self._stable:
            segments = _SEGMENT.findall(name)
            unstable = [position for position, segment in enumerate(segments) if segment not in stable_segments]
            if unstable:
                prefix = "".join(segments[: unstable[0]])
                suffix = "".join(segments[unstable[-1] + 1 :])
                affixes.add((prefix, suffix))
        self._affixes = sorted(affixes, key=lambda pair: (len("".join(pair)), pair), reverse=True)
        """The text before and after each generated part. The most specific pair is first."""

    def mask(self, name: str) -> str:
        if name in self._stable:
            return name
        for prefix, suffix in self._affixes:
            if name.startswith(prefix) and name.removeprefix(prefix).endswith(suffix):
                return f"{prefix}{MASK}{suffix}"
        return name


def _list_segments(names: Collection[str]) -> set[str]:
    return {segment for name in names for segment in _SEGMENT.findall(name)}
