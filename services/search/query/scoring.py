"""Compiles the queries that compute their own scores."""

from collections.abc import Callable
from typing import Any

from services.search.engine import query as q
from services.search.errors import PARSING, unsupported
from services.search.options import Options
from services.search.query.leaves import Leaves

SCORING_QUERIES = ("function_score", "boosting", "knn", "rank_feature", "distance_feature", "script_score")


def compile_scoring(leaves: Leaves, kind: str, options: Options, compile_inner: Callable[[Any], q.Query]) -> q.Query:
    """Compiles one of `SCORING_QUERIES`. The caller applies `boost` and rejects the options that remain unread."""
    raise unsupported(f"the query [{kind}]", PARSING)
