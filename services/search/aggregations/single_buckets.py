"""Selects the documents of the aggregations that have one bucket, such as `filter` and `nested`."""

import numpy as np

from services.search.aggregations.selection import Selection, first_of_each, join
from services.search.engine import query as q
from services.search.engine.columns import Array
from services.search.engine.interface import Snapshot
from services.search.mapping.fields import NODE, PARENT
from services.search.plan import Aggregation


def select_matches(snapshot: Snapshot, query: q.Query, aggregations: list[Aggregation]) -> Selection:
    """Returns the matches of a query as one bucket, with scores if the aggregations need them."""
    has_scores = any(map(_needs_scores, aggregations))
    rows, scores = snapshot.matches(query, has_scores)
    return Selection(rows, np.zeros(len(rows), np.int64), size=1, scores=scores if has_scores else None)


def _needs_scores(aggregation: Aggregation) -> bool:
    if aggregation.page is not None and aggregation.page.scores:
        return True
    return aggregation.kind == "sampler" or any(map(_needs_scores, aggregation.children))


def match_mask(snapshot: Snapshot, query: q.Query) -> Array:
    """Returns for each row of the snapshot whether it matches a query."""
    return snapshot.matches(query).mask(snapshot.row_count)


def select_bucket(snapshot: Snapshot, aggregation: Aggregation, selection: Selection) -> Selection:
    """Returns the documents of a single-bucket aggregation in each bucket of its parent."""
    if aggregation.kind == "sampler":
        assert selection.scores is not None
        criteria = [-selection.scores, snapshot.column(NODE, selection.rows).values]
        return selection.take(first_of_each(selection.owners, criteria, aggregation.options["shard_size"]))
    _, query = aggregation.filters[0]
    match aggregation.kind:
        case "global":
            return select_matches(snapshot, query, aggregation.children)
        case "nested":
            _, link = aggregation.options["link"]
            return _descendants(snapshot, selection, link, query)
        case "reverse_nested" if "ancestor" in aggregation.options:
            return _matching_ancestors(snapshot, selection, query)
        case "reverse_nested":
            link, _ = aggregation.options["link"]
            return _follow_link(snapshot, selection, link)
    return selection.where(match_mask(snapshot, query)[selection.rows])


def _descendants(snapshot: Snapshot, selection: Selection, link: str, query: q.Query) -> Selection:
    """Replaces each document with the matches of `query` whose field `link` refers to it."""
    rows = snapshot.matches(query).rows
    ancestors = snapshot.linked_rows(link)[rows]
    if np.all(selection.rows[1:] > selection.rows[:-1]):  # Each document has one entry, so a table replaces the join.
        entry_by_row = np.full(snapshot.row_count + 1, -1)  # The last item stands for a missing ancestor, which is -1.
        entry_by_row[selection.rows] = np.arange(len(selection.rows))
        entries = entry_by_row[ancestors]
        selected = np.flatnonzero(entries >= 0)
        return selection.take(entries[selected])._replace(rows=rows[selected])
    order = np.argsort(ancestors, kind="stable")
    entries, ranks = join(selection.rows, ancestors[order], snapshot.row_count)
    return selection.take(entries)._replace(rows=rows[order[ranks]])


def _matching_ancestors(snapshot: Snapshot, selection: Selection, query: q.Query) -> Selection:
    """Replaces each document with those among itself and its ancestors that match `query`."""
    is_match = match_mask(snapshot, query)
    levels = [selection.where(is_match[selection.rows])]
    while len(selection.rows):
        selection = _follow_link(snapshot, selection, PARENT)
        levels.append(selection.where(is_match[selection.rows]))
    rows = np.concatenate([level.rows for level in levels])
    owners = np.concatenate([level.owners for level in levels])
    scores = None
    if selection.scores is not None:
        scores = np.concatenate([level.scores for level in levels])
    return _distinct(Selection(rows, owners, selection.size, scores))


def _follow_link(snapshot: Snapshot, selection: Selection, link: str) -> Selection:
    """Replaces each document with the one to which its field `link` refers."""
    rows = snapshot.linked_rows(link)[selection.rows]
    return _distinct(selection._replace(rows=rows).where(rows >= 0))


def _distinct(selection: Selection) -> Selection:
    """Keeps one entry for each pair of a row and an owner."""
    pairs = selection.rows * selection.size + selection.owners
    order = np.argsort(pairs, kind="stable")  # It takes linear time if the rows nearly ascend.
    firsts = np.flatnonzero(np.diff(pairs[order], prepend=-1))
    return selection.take(order[firsts])
