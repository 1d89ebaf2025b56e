"""Formats attribute values for people."""

from collections.abc import Collection
from typing import Any

SUMMARY_CHARACTERS_MAX = 200


def format_value(value: dict[str, Any]) -> str:
    """Formats an attribute value in the notation of PartiQL. Binary values are shown in Base64."""
    [(kind, content)] = value.items()
    match kind:
        case "S":
            return "'" + str(content).replace("'", "''") + "'"
        case "N":
            return str(content)
        case "B":
            return f"base64({content})"
        case "L":
            return "[" + ", ".join(map(format_value, content)) + "]"
        case "M":
            pairs = (f"{format_value({'S': name})}: {format_value(each)}" for name, each in content.items())
            return "{" + ", ".join(pairs) + "}"
        case "SS" | "NS" | "BS":
            return "<<" + ", ".join(format_value({kind[0]: each}) for each in content) + ">>"
    return "NULL" if kind == "NULL" else str(content).upper()


def shorten(text: str, characters_max: int = SUMMARY_CHARACTERS_MAX) -> str:
    """Returns the start of a text, followed by its length if it is cut."""
    return text if len(text) <= characters_max else f"{text[:characters_max]}… ({len(text):,} characters)"


def summarize(item: dict[str, Any], omitted: Collection[str]) -> str:
    """Returns one line with the attributes of an item other than `omitted`."""
    return shorten(format_value({"M": {name: value for name, value in item.items() if name not in omitted}}))
