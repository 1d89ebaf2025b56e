"""Dynamic mapping, which chooses the definition of a field from its first value."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from services.search.engine.deadline import until_deadline
from services.search.errors import MAPPER_PARSING, unsupported
from services.search.mapping.dates import check_format, parse_date
from services.search.mapping.fields import parse_number
from services.search.mapping.patterns import COMPILED_PATTERNS_MAX, Pattern
from services.search.options import Options, as_list, decode_json, glob_matches
from services.search.result_size import ResultSize, decoded_size

_JSON_TYPES = {bool: "boolean", int: "long", float: "double", dict: "object"}
"""The names that `match_mapping_type` uses for the values other than strings."""
_DEFAULT_FIELD_TYPES = {"string": "text", "double": "float"}
"""The field type for each of those names that is not itself the field type."""
_SLASHED_DATE = "yyyy/MM/dd HH:mm:ss||yyyy/MM/dd||epoch_millis"
_CONDITIONS = ("match_mapping_type", "match", "unmatch", "path_match", "path_unmatch")
_OBJECT_PARAMETERS = ("type", "dynamic", "enabled", "properties")


@dataclass(frozen=True, slots=True)
class _Template:
    """A rule that chooses the definition of a new field."""

    conditions: dict[str, list[Callable[[str], bool]]]
    """For each of `_CONDITIONS` that the template has, the tests of its patterns."""
    definition: dict[str, Any]

    def applies(self, path: str, json_type: str) -> bool:
        name = path.rpartition(".")[2]
        return (
            self._allows("match_mapping_type", json_type)
            and self._allows("match", name)
            and not self._matches("unmatch", name)
            and self._allows("path_match", path)
            and not self._matches("path_unmatch", path)
        )

    def _allows(self, condition: str, text: str) -> bool:
        return condition not in self.conditions or self._matches(condition, text)

    def _matches(self, condition: str, text: str) -> bool:
        tests = self.conditions.get(condition, [])
        return any(test(text) for test in until_deadline(tests))

    def definition_for(self, json_type: str, field_type: str, detected: dict[str, Any]) -> dict[str, Any]:
        """Returns the definition with its placeholders. `detected` has the format of a detected date."""
        definition = {"type": field_type} | self.definition
        if json_type == "object" and definition["type"] in ("object", "nested", "{dynamic_type}"):
            return {key: definition[key] for key in _OBJECT_PARAMETERS if key in definition}
        if definition["type"] in ("date", "{dynamic_type}"):
            return detected | definition
        return definition


def _parse_templates(entries: list[Any]) -> list[_Template]:
    templates = []
    regex_count = 0
    for entry in until_deadline(entries):
        name, body = Options("dynamic_templates", entry, MAPPER_PARSING).only_entry()
        options = Options(name, body, MAPPER_PARSING)
        is_regex = options.choice("match_pattern", ("simple", "regex"), "simple") == "regex"
        given = {condition: options.texts(condition) for condition in _CONDITIONS if condition in options.unread}
        conditions: dict[str, list[Callable[[str], bool]]] = {}
        for condition, patterns in given.items():
            if not is_regex or condition == "match_mapping_type":
                conditions[condition] = [partial(glob_matches, pattern) for pattern in patterns]
                continue
            regex_count += len(patterns)
            if regex_count > COMPILED_PATTERNS_MAX:  # Each new field would compile all of them again.
                subject = f"a mapping with more than {COMPILED_PATTERNS_MAX} regular expressions"
                raise unsupported(subject, MAPPER_PARSING)
            conditions[condition] = [Pattern(pattern).matches for pattern in patterns]
        templates.append(_Template(conditions, options.object("mapping")))
        options.finish()
    return templates


def _fill_placeholders(definition: dict[str, Any], path: str, field_type: str, size: ResultSize) -> Any:
    """Replaces `{name}` and `{dynamic_type}` throughout a definition, and adds the result's memory to `size`."""
    text = msgspec.json.encode(definition)
    name = path.rpartition(".")[2]
    escaped_name = msgspec.json.encode(name)[1:-1]
    size.add(decoded_size(text) + text.count(b"{name}") * len(escaped_name))
    text = text.replace(b"{dynamic_type}", field_type.encode())
    return decode_json(text.replace(b"{name}", escaped_name))


def _number_type(text: str) -> str | None:
    """Returns `long` or `double` for a numeric string, and otherwise None."""
    if "_" in text:  # Python accepts it between digits.
        return None
    try:
        number = parse_number(text)
    except ValueError:
        return None
    is_integer = text.lstrip("+-").isdigit()
    return "long" if is_integer and -(2**63) <= number < 2**63 else "double"


class DynamicRules:
    """The type detection and the dynamic templates of a mapping. The constructor reads them from the root's options."""

    def __init__(self, options: Options, is_first_format: bool) -> None:
        self._is_first_format = is_first_format
        self._detects_dates = options.flag("date_detection", True)
        self._detects_numbers = options.flag("numeric_detection")
        self._templates = _parse_templates(as_list(options.get("dynamic_templates")))
        self._date_formats: list[str] | None = None
        """The formats that replace OpenSearch's default ones, if the mapping lists any."""
        if "dynamic_date_formats" in options.unread:
            self._date_formats = [check_format(formats) for formats in options.texts("dynamic_date_formats")]

    def definition(self, path: str, value: Any, size: ResultSize) -> Any:
        """Returns the definition of a new field, and adds the size of one that a template produces to `size`."""
        json_type, detected = self._detect_type(value)
        field_type = _DEFAULT_FIELD_TYPES.get(json_type, json_type)
        for template in self._templates:
            if template.applies(path, json_type):
                definition = template.definition_for(json_type, field_type, detected)
                return _fill_placeholders(definition, path, field_type, size)
        if field_type == "text":
            return {"type": "text", "fields": {"keyword": {"type": "keyword", "ignore_above": 256}}}
        return {"type": field_type, **detected}

    def _detect_type(self, value: Any) -> tuple[str, dict[str, Any]]:
        """Returns the name of a value's type in `match_mapping_type`, and the parameters that its field needs."""
        if not isinstance(value, str):
            return _JSON_TYPES[type(value)], {}
        if self._detects_dates:
            parameters = self._detect_date(value)
            if parameters is not None:
                return "date", parameters
        if self._detects_numbers:
            return _number_type(value) or "string", {}
        return "string", {}

    def _detect_date(self, text: str) -> dict[str, Any] | None:
        """Returns the parameters of a date field that accepts a text, or None if the text is no date."""
        if self._date_formats is None:
            after_year = text[4:5]
            if after_year == "-" and self._is_date(text, "strict_date_optional_time"):
                return {}
            if after_year == "/" and self._is_date(text, _SLASHED_DATE):
                return {"format": _SLASHED_DATE}
            return None
        is_number = text.lstrip("-").replace(".", "", 1).isdigit()
        if is_number:
            return None
        for formats in until_deadline(self._date_formats):
            if self._is_date(text, formats):
                return {"format": formats}
        return None

    def _is_date(self, text: str, formats: str) -> bool:
        try:
            parse_date(text, formats, is_first_format=self._is_first_format)
        except ValueError:
            return False
        return True
