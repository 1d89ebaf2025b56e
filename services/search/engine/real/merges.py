"""Detects tantivy's merges. The binding can neither report, limit nor postpone them.

tantivy's `LogMergePolicy` merges at least 8 segments, of which the smallest has 59% of the documents of the largest.
It treats segments below 10,000 documents as equal.
"""

import os
from math import inf

from services.search.engine.real.checksums import read_metadata

MERGED_SEGMENTS_MIN = 8
SMALL_SEGMENT_DOCUMENTS = 10_000
SIMILAR_SHARE_MIN = 2**-0.75


def is_merge_due(path: str) -> bool:
    """Returns whether the committed segments start a merge. It is true from that commit until the merge succeeds."""
    largest_first = sorted(read_metadata(path).segments, key=lambda segment: -segment.max_doc)
    # A level is a run of segments whose sizes are similar to that of its first one.
    level_documents = inf
    level_segments = 0
    for segment in largest_first:
        documents = max(segment.documents, SMALL_SEGMENT_DOCUMENTS)
        if documents < level_documents * SIMILAR_SHARE_MIN:
            level_documents = documents
            level_segments = 0
        level_segments += 1
        if level_segments == MERGED_SEGMENTS_MIN:
            return True
    return False


def has_merge(path: str) -> bool:
    """Returns whether a merge is due or has created files. Raises OSError or ValueError."""
    if is_merge_due(path):
        return True
    listed = {segment.file("store") for segment in read_metadata(path).segments}
    return any(name.endswith(".store") and name not in listed for name in os.listdir(path))
