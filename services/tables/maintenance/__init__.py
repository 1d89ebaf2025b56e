"""Table maintenance: file compaction, snapshot expiry and orphan file removal."""
