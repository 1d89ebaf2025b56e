"""The options of the queries that analyze their text."""

import re

from msgspec import Struct
from msgspec.structs import replace

from services.search.engine.query import DEFAULT_EXPANSIONS
from services.search.errors import PARSING, SearchError
from services.search.mapping.analysis import Analyzer
from services.search.mapping.mapping import Mapping
from services.search.options import Options
from services.search.query.limits import LONG_MAX, SLOP_MAX

NO_FUZZINESS = "0"
FUZZY_LENGTH_MAX = 64
"""A longer fuzzy term matches only exactly."""
_FUZZINESS = re.compile(r"(?P<edits>[012])(?:\.0)?|AUTO(?::(?P<low>\d{1,3}),(?P<high>\d{1,3}))?")


class MatchOptions(Struct, frozen=True):
    """The options of `match` and the related queries, with their defaults."""

    operator: str = "or"
    minimum_should_match: str = ""
    fuzziness: str = NO_FUZZINESS
    prefix_length: int = 0
    transpositions: bool = True
    slop: int = 0
    analyzer: Analyzer | None = None
    """The analyzer that the query names. It replaces the search analyzer of each field."""
    lenient: bool = False
    """Whether a value that is invalid for a field matches nothing instead of failing the query."""
    empty_matches_all: bool = False
    """Whether a text without terms matches all documents instead of none."""
    synonym_phrases: bool = True
    """Whether a synonym of several words must match as a phrase."""
    expansions: int = DEFAULT_EXPANSIONS


_DEFAULTS = MatchOptions()


def read_analyzer(mapping: Mapping, options: Options) -> Analyzer | None:
    """Returns the analyzer that the option `analyzer` names, if any."""
    name = options.text("analyzer", "")
    return mapping.analysis.analyzer(name) if name else None


def read_match_options(mapping: Mapping, options: Options, operator_key: str = "operator") -> MatchOptions:
    """Reads the options of a `match` query other than its text."""
    if not options.unread:
        return _DEFAULTS
    options.get("fuzzy_rewrite")
    return MatchOptions(
        operator=options.choice(operator_key, ("or", "and"), "or"),
        minimum_should_match=options.text("minimum_should_match", "").strip(),
        fuzziness=options.text("fuzziness", NO_FUZZINESS),
        prefix_length=options.integer("prefix_length", 0),
        transpositions=options.flag("fuzzy_transpositions", True),
        slop=options.integer("slop", 0, 0, SLOP_MAX),
        analyzer=read_analyzer(mapping, options),
        lenient=options.flag("lenient"),
        empty_matches_all=options.choice("zero_terms_query", ("none", "all"), "none") == "all",
        synonym_phrases=str(options.get("auto_generate_synonyms_phrase_query")).lower() != "false",
        expansions=options.integer("max_expansions", DEFAULT_EXPANSIONS, -LONG_MAX, LONG_MAX),
    )


def read_query_string_options(mapping: Mapping, options: Options) -> MatchOptions:
    """Reads the same options under the names that `query_string` and `simple_query_string` use."""
    return replace(
        read_match_options(mapping, options, "default_operator"),
        prefix_length=options.integer("fuzzy_prefix_length", 0),
        expansions=options.integer("fuzzy_max_expansions", DEFAULT_EXPANSIONS, 1),
    )


def edit_distance(term: str, fuzziness: str) -> int:
    """Returns the number of edits that a value of `fuzziness` allows in a term."""
    if (match := _FUZZINESS.fullmatch(fuzziness.upper())) is None:
        raise SearchError(PARSING, f"invalid fuzziness [{fuzziness}]")
    if len(term) > FUZZY_LENGTH_MAX:
        return 0
    if match["edits"]:
        return int(match["edits"])
    # `AUTO` is short for `AUTO:3,6`. A term gets one edit for each of the two lengths that it reaches.
    lengths = (int(match["low"] or 3), int(match["high"] or 6))
    return sum(1 for length in lengths if len(term) >= length)
