"""The limits that several modules of this package share."""

from services.search.result_size import ResultSize

EXPANDED_BYTES_MAX = 256 << 20
"""The size to which rules may expand one definition or one document.

Synonyms, dynamic templates, dotted names and token filters can each turn a small input into a very large output.
"""
DEPTH_MAX = 20
"""The levels of objects in a mapping or in settings."""
FILTERS_MAX = 32
"""The token filters or character filters of one analyzer, and the patterns of one filter. All are active at once."""
PHRASE_WORDS_MAX = 16
"""The words of a shingle or a synonym. Further words of a synonym are dropped, so the value affects indexed terms."""
FORMAT_LENGTH_MAX = 200
"""The characters of a date format, a date math expression or a number format."""
BOOST_MAX = 1e6
CHARACTER_BYTES_MAX = 4
"""The bytes of one character, in UTF-8 and in a Python string."""
ITEM_SIZE = 8
"""The size that is counted for a value or a term, in addition to its characters."""


def new_expanded_size(subject: str) -> ResultSize:
    """Returns a counter for the bytes that one part of a definition expands to. `subject` is a plural noun."""
    return ResultSize(subject, EXPANDED_BYTES_MAX, status=400)
