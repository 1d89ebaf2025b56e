"""The amount of deleted data that justifies rewriting a store while it is idle."""

GARBAGE_BYTES_MIN = 1 << 20
GARBAGE_SHARE_MIN = 0.25
"""The share of garbage from which a store is rewritten. A rewrite then copies at most three bytes per freed byte."""


def is_worth_rewriting(garbage_bytes: int, total_bytes: int) -> bool:
    """Returns whether to rewrite a store of `total_bytes`, which include the garbage."""
    return garbage_bytes >= max(GARBAGE_BYTES_MIN, GARBAGE_SHARE_MIN * total_bytes)
