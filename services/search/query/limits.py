"""The caps on input that several query types share."""

from services.search.errors import PARSING, SearchError, unsupported

CLAUSES_MAX = 1024
"""OpenSearch's `indices.query.bool.max_clause_count`. It applies to all queries of a request together."""
DEPTH_MAX = 20
"""The levels of queries within queries, and of parentheses in a `query_string`."""
EXPRESSION_DEPTH_MAX = 40
"""The levels of a regular expression or a `simple_query_string`, in which an operator can also add a level."""
QUERY_TEXT_LENGTH_MAX = 100_000
SLOP_MAX = 10_000
RESULTS_MAX = 10_000
"""The neighbors of a vector search, and the options of a suggester. It equals the default result window."""
TAG_LENGTH_MAX = 256
"""The length to which a highlighting tag or a separator is truncated. A result repeats it for each match."""
LONG_MAX = 2**63 - 1


def check_depth(depth: int) -> None:
    """Raises SearchError if a query is nested too deeply."""
    if depth > DEPTH_MAX:
        raise SearchError(PARSING, f"the query is nested more than {DEPTH_MAX} levels deep")


def check_text_length(text: str) -> None:
    """Raises SearchError if the text of a query is too long."""
    if len(text) > QUERY_TEXT_LENGTH_MAX:
        raise unsupported(f"a query text of more than {QUERY_TEXT_LENGTH_MAX} characters")
