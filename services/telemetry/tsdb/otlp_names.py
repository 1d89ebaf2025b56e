"""Translates OpenTelemetry metric and attribute names as Prometheus does by default."""

import re
from functools import lru_cache

_NOT_IN_METRIC_NAMES = re.compile(r"[^a-zA-Z0-9:]+")
_NOT_IN_LABEL_NAMES = re.compile(r"[^a-zA-Z0-9]")
_UNITS = {
    "d": "days",
    "h": "hours",
    "min": "minutes",
    "s": "seconds",
    "ms": "milliseconds",
    "us": "microseconds",
    "ns": "nanoseconds",
    "By": "bytes",
    "KiBy": "kibibytes",
    "MiBy": "mebibytes",
    "GiBy": "gibibytes",
    "TiBy": "tibibytes",
    "KBy": "kilobytes",
    "MBy": "megabytes",
    "GBy": "gigabytes",
    "TBy": "terabytes",
    "m": "meters",
    "V": "volts",
    "A": "amperes",
    "J": "joules",
    "W": "watts",
    "g": "grams",
    "Cel": "celsius",
    "Hz": "hertz",
    "1": "",
    "%": "percent",
}
_PER_UNITS = {"s": "second", "m": "minute", "h": "hour", "d": "day", "w": "week", "mo": "month", "y": "year"}


def unit_suffixes(unit: str) -> list[str]:
    """Returns the name suffixes of a UCUM unit: `bytes` and `per_second` for `By/s`. Annotations are dropped."""
    main, _, per = unit.partition("/")
    suffixes = []
    if main_name := _unit_name(main, _UNITS):
        suffixes.append(main_name)
    if per_name := _unit_name(per, _PER_UNITS):
        suffixes.append(f"per_{per_name}")
    return suffixes


def _unit_name(unit: str, names: dict[str, str]) -> str:
    if "{" in unit:  # An annotation, such as `{requests}`.
        return ""
    unit = unit.strip()
    return "_".join(_split_words(names.get(unit, unit)))


def translate_metric_name(name: str, unit: str, kind: str) -> str:
    """Returns the Prometheus name of a metric of the Prometheus type `kind`, or an empty string if it has none."""
    words = _split_words(name)
    if not words:
        return ""
    delimited = f"_{'_'.join(words)}_"
    words += [suffix for suffix in unit_suffixes(unit) if f"_{suffix}_" not in delimited]
    if kind == "counter":
        words = _ending_with(words, "total")
    elif kind == "gauge" and unit == "1":
        words = _ending_with(words, "ratio")
    translated = "_".join(words)
    return f"_{translated}" if translated[0].isdigit() else translated


def _ending_with(words: list[str], last: str) -> list[str]:
    """Returns the words with `last` at the end, and nowhere else."""
    others = [word for word in words if word != last]
    return [*others, last]


@lru_cache(maxsize=1024)
def translate_label_name(key: str) -> str:
    """Converts an OTLP attribute key to a valid Prometheus label name."""
    name = _NOT_IN_LABEL_NAMES.sub("_", key)
    return f"key_{name}" if name[:1].isdigit() else name


def _split_words(text: str) -> list[str]:
    return [word for word in _NOT_IN_METRIC_NAMES.split(text) if word]
