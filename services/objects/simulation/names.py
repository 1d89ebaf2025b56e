"""Names and one-line descriptions of the object store's scenarios. They are defined in `scenarios.py`."""

SCENARIOS = {
    "objects": "three object store nodes and S3 clients, under all kinds of faults",
    "objects-versions": "like `objects`, with a versioned bucket whose versions are deleted one by one",
    "objects-darkness": "repeated simultaneous power loss on all nodes, with slow disks",
    "objects-contested": "conditional writes to a single key, with continuous repair scans",
    "objects-drives": "drive loss, bit rot, and drives rolled back to stale contents",
    "objects-full-drive": "one drive is full, and then another node loses both of its drives",
    "objects-members": "nodes are replaced under client traffic and concurrent faults",
    "objects-placement": "six nodes whose metadata replicas move, under faults and the loss of a disk and of a zone",
    "objects-moves": "a paused leader resumes the move of a blob that its successor has moved meanwhile",
    "objects-events": "bucket notifications to an unreliable webhook, under all kinds of faults",
    "objects-crash-points": "nodes crash at every failpoint of put, complete, delete and vacuum",
}
