"""The limit on the working memory of one search on one shard.

A call into tantivy or numpy cannot be interrupted, so its input is checked before the call.
"""

QUERY_BYTES_MAX = 512 << 20
"""The limit on each of: the terms that a query selects, the matches of its computed nodes, the intervals in one text,
and the entries of one aggregation.
"""
ITEMS_PER_STORED_ITEM = 4
"""Ordinary requests must work on a shard of any size, so this many items are allowed for each stored row or value."""


def items_max(item_bytes: int, stored_items: int = 0) -> int:
    """Returns the number of items of one size that a search can hold."""
    return max(QUERY_BYTES_MAX // item_bytes, ITEMS_PER_STORED_ITEM * stored_items)
