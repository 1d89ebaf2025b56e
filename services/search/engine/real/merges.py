"""Detects tantivy's merges and estimates their disk space. The binding can neither report, limit nor postpone them.

tantivy's `LogMergePolicy` merges at least 8 segments, of which the smallest has 59% of the documents of the largest.
It treats segments below 10,000 documents as equal. A merge writes its output before it deletes its input.
"""

import os
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from math import inf

from services.search.engine.real.checksums import read_metadata

MERGED_SEGMENTS_MIN = 8
SMALL_SEGMENT_DOCUMENTS = 10_000
SIMILAR_SHARE_MIN = 2**-0.75


def is_merge_due(path: str) -> bool:
    """Returns whether the committed segments start a merge. It is true from that commit until the merge succeeds."""
    largest = inf
    similar = 0
    for segment in sorted(read_metadata(path).segments, key=lambda each: -each.max_doc):
        if (documents := max(segment.documents, SMALL_SEGMENT_DOCUMENTS)) < largest * SIMILAR_SHARE_MIN:
            largest = documents
            similar = 0
        if (similar := similar + 1) == MERGED_SEGMENTS_MIN:
            return True
    return False


def has_merge(path: str) -> bool:
    """Returns whether a merge is due or has created files. Raises OSError or ValueError."""
    if is_merge_due(path):
        return True
    listed = {each.segment_id.replace("-", "") for each in read_metadata(path).segments}
    return any(name.endswith(".store") and name.partition(".")[0] not in listed for name in os.listdir(path))


def merge_bytes_max(path: str, uncommitted_documents: int) -> int:
    """Returns the most space that merges can take after the next commit of an index. Raises OSError or ValueError."""
    documents = {each.segment_id.replace("-", ""): each.documents for each in read_metadata(path).segments}
    sizes = Counter[str]()
    with os.scandir(path) as files:
        for file in files:
            if not file.name.endswith((".json", ".lock")):
                with suppress(FileNotFoundError):  # A merge has just finished.
                    sizes[file.name.partition(".")[0]] += file.stat().st_size
    if len(sizes) + bool(uncommitted_documents) < MERGED_SEGMENTS_MIN:
        return 0
    committed = [(count, sizes.pop(name, 0)) for name, count in documents.items()]
    return sizes.total() + mergeable_bytes(committed, uncommitted_documents)


def mergeable_bytes(segments: Sequence[tuple[int, int]], new_documents: int) -> int:
    """Returns the size of the segments that a chain of merges can reach. Each is a pair of documents and bytes."""
    total = 0
    for documents, size_bytes in segments:
        nearby = new_documents + sum(other for other, _ in segments if other * SIMILAR_SHARE_MIN <= documents)
        smallest = documents * SIMILAR_SHARE_MIN
        if smallest <= SMALL_SEGMENT_DOCUMENTS or nearby >= smallest * MERGED_SEGMENTS_MIN:
            total += size_bytes
    return total
