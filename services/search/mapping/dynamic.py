"""Dynamic mapping, which chooses the definition of a field from its first value."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Any

import msgspec

from services.search.errors import MAPPER_PARSING, unsupported
from services.search.mapping.dates import check_format, parse_date
from services.search.mapping.fields import parse_number
from services.search.mapping.patterns import PATTERNS_MAX, Pattern
from services.search.options import Options, as_list, decode_json, glob_matches
from services.search.result_size import ResultSize
from services.search.work_budget import charge_inline

DATE_FORMATS_MAX = 16
_SLASHED_DATE = "yyyy/MM/dd HH:mm:ss||yyyy/MM/dd||epoch_millis"
_DYNAMIC_TYPES = {"string": "text", "double": "float"}
_TEMPLATE_COST = 4
_GLOB_STEPS_PER_CHARACTER = 1024
_OBJECT_PARAMETERS = ("type", "dynamic", "enabled", "properties")


@dataclass(frozen=True, slots=True)
class _Template:
    """A rule that chooses the definition of a new field. `patterns` holds the conditions on its name and type."""

    patterns: dict[str, list[Any]]
    definition: dict[str, Any]

    def applies(self, path: str, json_type: str) -> bool:
        charge_inline(_TEMPLATE_COST)
        name = path.rpartition(".")[2]
        subjects = {"match_mapping_type": json_type, "match": name, "unmatch": name}
        return all(
            any(_matches(pattern, subjects.get(key, path)) for pattern in patterns) != key.endswith("unmatch")
            for key, patterns in self.patterns.items()
        )


def _matches(pattern: str | Pattern, text: str) -> bool:
    if not isinstance(pattern, str):
        return pattern.matches(text)
    charge_inline(1 + pattern.count("*") + len(pattern) * len(text) / _GLOB_STEPS_PER_CHARACTER)
    return glob_matches(pattern, text)


def _template(entry: Any, expressions: Iterator[int]) -> _Template:
    def compiled(pattern: str) -> Pattern:
        if next(expressions) > PATTERNS_MAX:
            raise unsupported(f"a mapping with more than {PATTERNS_MAX} regular expressions", MAPPER_PARSING)
        return Pattern(pattern)

    options = Options(*Options("dynamic_templates", entry, MAPPER_PARSING).only_entry(), MAPPER_PARSING)
    is_regex = options.choice("match_pattern", ("simple", "regex"), "simple") == "regex"
    patterns: dict[str, list[Any]] = {
        key: [compiled(each) if is_regex and key != "match_mapping_type" else each for each in options.texts(key)]
        for key in ("match_mapping_type", "match", "unmatch", "path_match", "path_unmatch")
        if key in options.unread
    }
    template = _Template(patterns, options.object("mapping"))
    options.finish()
    return template


class DynamicRules:
    """The type detection and the dynamic templates of a mapping. The constructor reads them from the root's options."""

    def __init__(self, options: Options, is_first_format: bool) -> None:
        self._parse_date = partial(parse_date, is_first_format=is_first_format)
        self._detects_dates = options.flag("date_detection", True)
        self._detects_numbers = options.flag("numeric_detection")
        expressions = count(1)
        self._templates = [_template(each, expressions) for each in as_list(options.get("dynamic_templates"))]
        self._date_formats: list[str] | None = None
        if "dynamic_date_formats" in options.unread:
            self._date_formats = [check_format(each) for each in options.texts("dynamic_date_formats")]
            if len(self._date_formats) > DATE_FORMATS_MAX:
                raise options.error(f"has more than {DATE_FORMATS_MAX} dynamic date formats")

    def _detect_type(self, value: Any) -> tuple[str, dict[str, Any]]:
        if not isinstance(value, str):
            return {bool: "boolean", int: "long", float: "double", dict: "object"}[type(value)], {}
        if self._detects_dates and self._date_formats is not None:
            if not value.lstrip("-").replace(".", "", 1).isdigit():
                for formats in self._date_formats:
                    charge_inline(len(formats))
                    with suppress(ValueError):
                        self._parse_date(value, formats)
                        return "date", {"format": formats}
        elif self._detects_dates and value[4:5] in ("-", "/"):
            with suppress(ValueError):
                self._parse_date(value, "strict_date_optional_time" if value[4] == "-" else _SLASHED_DATE)
                return "date", {} if value[4] == "-" else {"format": _SLASHED_DATE}
        if self._detects_numbers and "_" not in value:
            with suppress(ValueError):
                number = parse_number(value)
                return "long" if value.lstrip("+-").isdigit() and -(2**63) <= number < 2**63 else "double", {}
        return "string", {}

    def definition(self, path: str, value: Any, size: ResultSize) -> Any:
        """Returns the definition of a new field, and adds the size of one that a template produces to `size`."""
        json_type, parameters = self._detect_type(value)
        field_type = _DYNAMIC_TYPES.get(json_type, json_type)
        for template in self._templates:
            if template.applies(path, json_type):
                own = {"type": field_type} | template.definition
                if json_type == "object" and own["type"] in ("object", "nested", "{dynamic_type}"):
                    own = {key: own[key] for key in _OBJECT_PARAMETERS if key in own}
                elif own["type"] in ("date", "{dynamic_type}"):
                    own = parameters | own
                text = msgspec.json.encode(own)
                name = msgspec.json.encode(path.rpartition(".")[2])[1:-1]
                size.add(expanded_bytes := len(text) + text.count(b"{name}") * len(name))
                charge_inline(expanded_bytes)
                return decode_json(text.replace(b"{dynamic_type}", field_type.encode()).replace(b"{name}", name))
        if field_type == "text":
            parameters = {"fields": {"keyword": {"type": "keyword", "ignore_above": 256}}}
        return {"type": field_type, **parameters}
