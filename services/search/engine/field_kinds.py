"""The kinds of indexed fields. A field's key is its kind, a colon and its name, such as `t:title`.

The scoring options of a text field follow its kind, as in `tn:title`.

Keys are stored in indexes and sent between nodes, so the letters cannot change. The kinds are plain strings instead of
an enum, because indexing compares them for each value.
"""

TEXT = "t"
"""Analyzed terms with their positions."""
KEYWORD = "k"
INTEGER = "i"
"""Signed integers of 64 bits."""
FLOAT = "f"
UNINDEXED = "-"
"""A mapped field that has no values in the index."""

INDEXED_KINDS = (TEXT, KEYWORD, INTEGER, FLOAT)
STRING_KINDS = (TEXT, KEYWORD)
NUMERIC_KINDS = (INTEGER, FLOAT)

WITHOUT_NORMS = "n"
"""The option with which the length of a text does not affect its score."""
WITHOUT_FREQUENCIES = "d"
"""The option with which the repetitions of a term do not affect its score."""

ID_KEY = "k:_id"
"""The key of the document ID, which every entry has."""


def kind_of(key: str) -> str:
    """Returns the kind of a field, or an empty string for an empty key."""
    return key[:1]


def name_of(key: str) -> str:
    """Returns the name of a field without its kind."""
    return key.partition(":")[2]


def has_option(key: str, option: str) -> bool:
    """Returns whether a text field has a scoring option."""
    return key[1:2] != ":" and option in key[1 : key.find(":")]


def is_text(key: str) -> bool:
    """Returns whether a field has analyzed terms."""
    return key[:1] == TEXT


def is_keyword(key: str) -> bool:
    """Returns whether a field has strings that are not analyzed."""
    return key[:1] == KEYWORD


def is_string(key: str) -> bool:
    """Returns whether a field is a text or keyword field."""
    return key[:1] in STRING_KINDS


def is_integer(key: str) -> bool:
    """Returns whether a field has integers, which includes dates, Booleans and points."""
    return key[:1] == INTEGER


def is_float(key: str) -> bool:
    """Returns whether a field has floats."""
    return key[:1] == FLOAT


def is_numeric(key: str) -> bool:
    """Returns whether a field has integers or floats."""
    return key[:1] in NUMERIC_KINDS


def is_indexed(key: str) -> bool:
    """Returns whether a field has strings or numbers in the index."""
    return key[:1] in INDEXED_KINDS
