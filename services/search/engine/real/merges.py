"""Detects tantivy's merges. The binding can neither report, limit nor postpone them.

tantivy's `LogMergePolicy` merges at least 8 segments, of which the smallest has 59% of the documents of the largest.
It treats segments below 10,000 documents as equal.
"""

import os
from contextlib import suppress
from math import inf

from services.search.engine.real.checksums import SegmentMetadata, read_metadata

MERGED_SEGMENTS_MIN = 8
SMALL_SEGMENT_DOCUMENTS = 10_000
SIMILAR_SHARE_MIN = 2**-0.75


def has_merge(path: str) -> bool:
    """Returns whether a merge is due or has created files. Raises OSError or ValueError."""
    segments = read_metadata(path).segments
    is_due = any(len(level) >= MERGED_SEGMENTS_MIN for level in _levels(segments))
    return is_due or _count_unlisted(path, segments) > 0


def merge_input_bytes(path: str, new_documents: int) -> int:
    """Returns the size of the committed segments that can be merged after a commit that adds `new_documents`."""
    segments = read_metadata(path).segments
    new_segments = 0
    if new_documents:
        new_segments = 1 + _count_unlisted(path, segments)  # A writer starts a segment whenever its heap is full.

    total_bytes = 0
    merged_documents = new_documents
    for level in reversed(_levels(segments)):
        # A level grows only by a segment of its own size, which is new or is the output of a smaller merge.
        can_grow = max(merged_documents, SMALL_SEGMENT_DOCUMENTS) >= level[0].documents * SIMILAR_SHARE_MIN
        segment_count = len(level)
        if can_grow:
            segment_count += new_segments
        if segment_count >= MERGED_SEGMENTS_MIN:
            total_bytes += sum(_segment_bytes(path, segment) for segment in level)
            merged_documents += sum(segment.documents for segment in level)
    return total_bytes


def _levels(segments: list[SegmentMetadata]) -> list[list[SegmentMetadata]]:
    """Groups segments, largest first. The sizes in a level are similar to that of its first segment."""
    levels: list[list[SegmentMetadata]] = []
    level_documents = inf
    for segment in sorted(segments, key=lambda segment: -segment.max_doc):
        documents = max(segment.documents, SMALL_SEGMENT_DOCUMENTS)
        if documents < level_documents * SIMILAR_SHARE_MIN:
            level_documents = documents
            levels.append([])
        levels[-1].append(segment)
    return levels


def _count_unlisted(path: str, segments: list[SegmentMetadata]) -> int:
    """Returns the number of segments that the writer or a merge has started, and that are not yet committed."""
    listed = {segment.file("store") for segment in segments}
    return sum(name.endswith(".store") and name not in listed for name in os.listdir(path))


def _segment_bytes(path: str, segment: SegmentMetadata) -> int:
    total_bytes = 0
    for name in segment.files:
        with suppress(FileNotFoundError):  # A merge has just finished.
            total_bytes += os.path.getsize(os.path.join(path, name))
    return total_bytes
