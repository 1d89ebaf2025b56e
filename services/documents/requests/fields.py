"""Decodes a request body and checks its members against the constraints of the API model."""

import re
from collections.abc import Callable
from typing import Any

import msgspec

from cluster.aws.regions import arn_region, plain_name, qualify
from services.documents.model.errors import invalid, malformed, not_found
from services.documents.model.tables import Table
from services.documents.model.values import TOO_DEEP, Normalizer
from structures.json_values import decode_json_object

REQUEST_BYTES_MAX = 16 * 1024 * 1024
JSON_VALUES_MAX = 500_000
"""The limit on the objects, arrays and scalars in a request, which bounds the time and memory to validate it."""
VIOLATIONS_MAX = 10
NAME_CHARACTERS_MIN = 3
SHOWN_CHARACTERS_MAX = 1024
Tables = Callable[[str], Table | None]
"""Returns the definition of the table with a name, or None if it does not exist."""

_NAME = re.compile(r"[a-zA-Z0-9_.-]+")
_SURROGATE = re.compile(rb"\\u[dD][89a-fA-F]")
_NOT_STRUCTURAL = bytes(set(range(256)) - set(b'",[{'))


def has_too_many_values(body: bytes) -> bool:
    """Returns whether JSON has more than JSON_VALUES_MAX commas and opening brackets outside strings.

    Each value except the outermost follows one of them. Counting them is much faster than decoding the values.
    """
    if len(body) <= JSON_VALUES_MAX:
        return False
    unescaped = body.replace(b"\\\\", b"").replace(b'\\"', b"")
    # Removing two adjacent quotation marks leaves every other character on its side of the strings' boundaries.
    structure = unescaped.translate(None, _NOT_STRUCTURAL).replace(b'""', b"")
    # A value has at most two strings: its name and itself. This check bounds the cost of the split below.
    if structure.count(b'"') > 4 * JSON_VALUES_MAX:
        return True
    outside_strings = structure.split(b'"')[::2]
    return sum(map(len, outside_strings)) > JSON_VALUES_MAX


def decode_body(body: bytes) -> dict[str, Any]:
    """Returns the JSON object of a request. All of its strings can be encoded as UTF-8."""
    if len(body) > REQUEST_BYTES_MAX:
        raise invalid(f"The request has exceeded the maximum size of {REQUEST_BYTES_MAX} bytes")
    if has_too_many_values(body):
        raise invalid(f"The request has exceeded the maximum size of {JSON_VALUES_MAX} JSON values")
    try:
        return decode_json_object(body)
    except RecursionError:
        raise invalid(TOO_DEEP) from None
    except UnicodeDecodeError:
        raise malformed("The request contains a string that is not valid UTF-8") from None
    except msgspec.DecodeError as error:
        ends_in_surrogate = "truncated" in str(error) and _SURROGATE.search(body[-16:])
        if "surrogate" in str(error) or ends_in_surrogate:
            raise invalid("The request contains a string with an unpaired surrogate") from None
        raise malformed(f"The request is not a JSON object: {error}") from None


def table_name_of(name_or_arn: str) -> str:
    """Returns the reference to the table of an ARN, or the argument if it is not an ARN."""
    if not name_or_arn.startswith("arn:"):
        return name_or_arn
    _, _, name = name_or_arn.partition(":table/")
    return qualify(arn_region(name_or_arn), name) if name else name_or_arn


def arn_or_empty(name_or_arn: str) -> str:
    """Returns the argument if it is an ARN. Responses name a table as the request did."""
    return name_or_arn if name_or_arn.startswith("arn:") else ""


def find_table(tables: Tables, name: str) -> Table:
    """Returns a table whose items can be read and written, or raises ResourceNotFoundException."""
    table = tables(name)
    if table is None or table.status in ("CREATING", "DELETING"):
        raise not_found()
    return table


def _show_element(element: Any) -> str:
    if isinstance(element, dict):
        name = element.get("AttributeName")
        kind = element.get("KeyType")
        if isinstance(name, str) and isinstance(kind, str):
            return f"KeySchemaElement(attributeName={name}, keyType={kind})"
    return "{...}" if isinstance(element, dict | list) else str(element)


def show(value: Any) -> str:
    """Returns a bounded rendering of a request member for an error message."""
    if isinstance(value, list):
        elements = ", ".join(map(_show_element, value[:SHOWN_CHARACTERS_MAX]))
        return f"[{elements[:SHOWN_CHARACTERS_MAX]}]"
    return "{}" if value == {} else _show_element(value)[:SHOWN_CHARACTERS_MAX]


class Fields:
    """One JSON object of a request. Violated constraints accumulate until `check` reports them together.

    The result of an accessor is only meaningful after `check` has returned.
    """

    __slots__ = ("_path", "_violations", "normalizer", "raw")

    def __init__(self, raw: Any, path: str = "", parent: "Fields | None" = None) -> None:
        if type(raw) is not dict:
            raise malformed(f"The member {path.rstrip('.')} is not a JSON object")
        self.raw: dict[str, Any] = raw
        self._path = path
        self._violations: list[str] = [] if parent is None else parent._violations
        self.normalizer: Normalizer = Normalizer() if parent is None else parent.normalizer
        """The validator of attribute values, which all objects of a request share."""

    def _location(self, name: str) -> str:
        return self._path + name[:1].lower() + name[1:]

    def report(self, subject: str, constraint: str) -> None:
        """Records a violation whose subject does not have the usual form."""
        self._violations.append(f"{subject} failed to satisfy constraint: {constraint}")
        if len(self._violations) >= VIOLATIONS_MAX:
            self.check()

    def _violate(self, name: str, value: Any, constraint: str) -> None:
        shown = "null" if value is None else f"'{show(value)}'"
        self.report(f"Value {shown} at '{self._location(name)}'", f"Member must {constraint}")

    def check(self) -> None:
        """Raises one error that lists all recorded violations, if there are any."""
        if count := len(self._violations):
            noun = "errors" if count > 1 else "error"
            raise invalid(f"{count} validation {noun} detected: {'; '.join(self._violations)}")

    def get(
        self, name: str, kind: type, low: int | None = None, high: int | None = None, *, required: bool = False
    ) -> Any:
        """Returns a member or None. The bounds apply to the value of an integer and to the length of other types."""
        value: Any = self.raw.get(name)
        if value is None:
            if required:
                self._violate(name, None, "not be null")
            return None
        actual: type = type(value)
        if actual is not kind or (kind is int and abs(value) >= 1 << 63):
            raise malformed(f"The member {name} has the wrong JSON type")
        if low is not None or high is not None:
            measure = "value" if kind is int else "length"
            amount = value if kind is int else len(value)
            if low is not None and amount < low:
                self._violate(name, value, f"have {measure} greater than or equal to {low}")
            if high is not None and amount > high:
                self._violate(name, value, f"have {measure} less than or equal to {high}")
        return value

    def choice(self, name: str, choices: tuple[str, ...], default: str = "", *, required: bool = False) -> str:
        value: str | None = self.get(name, str, required=required)
        if value is not None and value not in choices:
            self._violate(name, value, f"satisfy enum value set: [{', '.join(choices)}]")
        return value or default

    def name(self, name: str, *, required: bool = False, low: int = 3) -> str:
        """Returns a table or index name, or the empty string if the member is absent."""
        value: str | None = self.get(name, str, required=required)
        return "" if value is None else self.check_name(name, value, low)

    def check_name(self, name: str, value: str, low: int = 3) -> str:
        """Returns the table or index in `value`, and records its violations under the member `name`."""
        reference = table_name_of(value)
        if reference != value:
            value = plain_name(reference)
        if value and not _NAME.fullmatch(value):
            self._violate(name, value, f"satisfy regular expression pattern: {_NAME.pattern}")
        if value and len(value) < NAME_CHARACTERS_MIN:
            low = NAME_CHARACTERS_MIN  # DynamoDB reports the lower minimum of some operations only for an empty name.
        if len(value) < low:
            self._violate(name, value, f"have length greater than or equal to {low}")
        if len(value) > 255:
            self._violate(name, value, "have length less than or equal to 255")
        return reference

    def table_name(self, low: int = 1) -> str:
        """Returns the required table name. DynamoDB reports an invalid one before it checks other members."""
        name = self.name("TableName", required=True, low=low)
        if not self._path:
            self.check()
        return name

    def table_arn(self) -> str:
        """Returns the member TableName if it is an ARN, and otherwise an empty string."""
        return arn_or_empty(self.raw.get("TableName") or "")

    def strings(
        self, name: str, low: int | None = None, high: int | None = None, *, required: bool = False
    ) -> list[str]:
        values: list[str] = self.get(name, list, low, high, required=required) or []
        if values and any(type(value) is not str for value in values):
            raise malformed(f"An element of {name} is not a string")
        return values

    def nested(self, name: str, raw: Any) -> "Fields":
        return Fields(raw, self._location(name) + ".", self)

    def detached(self) -> "Fields":
        """Returns this object as a request that reports its own violations, but shares the limits on values."""
        fields = Fields(self.raw)
        fields.normalizer = self.normalizer
        return fields

    def child(self, name: str, *, required: bool = False) -> "Fields | None":
        raw = self.get(name, dict, required=required)
        return None if raw is None else self.nested(name, raw)

    def children(self, name: str, low: int | None, high: int, *, required: bool = False) -> list["Fields"]:
        """Returns the objects in a list member, whose length must be between `low` and `high`."""
        elements = self.get(name, list, low, high, required=required) or []
        return [self.nested(f"{name}.{number}.member", raw) for number, raw in enumerate(elements[:high], 1)]

    def capacity(self) -> str:
        return self.choice("ReturnConsumedCapacity", ("INDEXES", "TOTAL", "NONE"), "NONE")

    def collection_metrics(self) -> bool:
        return self.choice("ReturnItemCollectionMetrics", ("SIZE", "NONE")) == "SIZE"
