"""Estimates the memory of the automata that tantivy builds for a query. It holds all of them during a search.

The constants were fitted to the resident size of tantivy 0.27 with Latin, Cyrillic and CJK terms.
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


def fuzzy_bytes(query: q.Fuzzy) -> int:
    """Returns the size of a fuzzy term's automaton, which repeats each state for each partial UTF-8 character."""
    if query.prefix_length:  # The terms with the prefix are compared without an automaton.
        return 0
    characters = [each.encode(errors="replace") for each in set(query.value) if not each.isascii()]
    prefixes = {each[:length] for each in characters for length in range(1, len(each))}
    return _FUZZY_CHARACTER_BYTES[query.distance] * len(query.value) * (2 + len(prefixes))


def wildcard_bytes(query: q.Wildcard) -> int:
    """Returns the size of a pattern's automaton. Each `?` after a `*` can double its states."""
    literal = "".join(each for part in query.parts for each in part if each is not None).encode(errors="replace")
    first_marks, *later_marks = (part.count(None) for part in query.parts)
    states = len(literal) + _ANY_CHARACTER_STATES * (1 + first_marks + sum(later_marks))
    if query.ignore_case:  # These letters also match the Kelvin sign and the long s.
        states += 2 * sum(map(literal.lower().count, b"ks"))
    states *= max(1, len(later_marks)) << (sum(later_marks) + (query.ignore_case and not literal.isascii()))
    return _PATTERN_STATE_BYTES * min(states, _PATTERN_STATES_MAX)


def regexp_bytes(query: q.Regexp) -> int:
    """Returns the size of a regular expression's automaton. Unless it is a plain text, it can have any size."""
    is_plain = not any(each in query.pattern.removeprefix("(?s)") for each in "([|*")
    states = len(query.pattern.encode()) + _ANY_CHARACTER_STATES * query.pattern.count(".")
    states = min(states, _PATTERN_STATES_MAX) if is_plain else _PATTERN_STATES_MAX
    return _PATTERN_STATE_BYTES * states + REGEXP_BYTES_MAX * len(query.others)
