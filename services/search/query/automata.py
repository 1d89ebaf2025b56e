"""Estimates the memory of the automata that tantivy builds for a query. It holds all of them during a search.

The deadline cannot interrupt tantivy, so the compiler rejects a query that would need too much. The constants were
fitted to the resident size of tantivy 0.27 with Latin, Cyrillic and CJK terms.
"""

from services.search.engine import query as q
from services.search.engine.term_matching import REGEXP_BYTES_MAX

AUTOMATA_BYTES_MAX = 512 << 20
"""The limit for one request on one shard. A node runs two searches at a time."""
_FUZZY_CHARACTER_BYTES = {1: 5 << 10, 2: 18 << 10}
"""The size for one character and one UTF-8 prefix of a fuzzy term, by edit distance."""
_PATTERN_STATE_BYTES = 4 << 10
_PATTERN_STATES_MAX = 1000
"""tantivy rejects a pattern with more states."""
_ANY_CHARACTER_STATES = 20
"""The states that match any one UTF-8 character."""


def fuzzy_bytes(query: q.Fuzzy) -> int:
    """Returns the size of a fuzzy term's automaton, which repeats each state for each partial UTF-8 character."""
    if query.prefix_length:  # The terms with the prefix are compared without an automaton.
        return 0
    partial_characters: set[bytes] = set()
    for character in set(query.value):
        encoded = character.encode(errors="replace")
        partial_characters.update(encoded[:length] for length in range(1, len(encoded)))
    return _FUZZY_CHARACTER_BYTES[query.distance] * len(query.value) * (2 + len(partial_characters))


def wildcard_bytes(query: q.Wildcard) -> int:
    """Returns the size of a pattern's automaton."""
    characters: list[str] = []
    for part in query.parts:
        characters.extend(character for character in part if character is not None)
    literal = "".join(characters).encode(errors="replace")
    stars = len(query.parts) - 1
    question_marks = sum(part.count(None) for part in query.parts)

    states = len(literal) + _ANY_CHARACTER_STATES * (1 + question_marks)
    doublings = question_marks - query.parts[0].count(None)  # Each `?` after a `*` can double the states.
    if query.ignore_case:
        # These letters also match the Kelvin sign and the long s.
        states += 2 * (literal.lower().count(b"k") + literal.lower().count(b"s"))
        if not literal.isascii():
            doublings += 1
    states *= max(1, stars) << doublings
    return _PATTERN_STATE_BYTES * min(states, _PATTERN_STATES_MAX)


def regexp_bytes(query: q.Regexp) -> int:
    """Returns the size of a regular expression's automaton. Unless it is a plain text, it can have any size."""
    expression = query.pattern.removeprefix("(?s)")
    if any(operator in expression for operator in "([|*"):
        states = _PATTERN_STATES_MAX
    else:
        states = len(query.pattern.encode()) + _ANY_CHARACTER_STATES * expression.count(".")
    return _PATTERN_STATE_BYTES * min(states, _PATTERN_STATES_MAX) + REGEXP_BYTES_MAX * len(query.others)
