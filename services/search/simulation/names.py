"""Names and one-line descriptions of the search scenarios. They are defined in `scenarios.py`."""

SCENARIOS = {
    "search": "three search nodes and clients that write, read and search documents, under all kinds of faults",
    "search-replicas": "a search node installs snapshots, misses purged deletions and loses its index directory",
    "search-catalog": "mappings change concurrently, the local catalogs lag, and one shard is unavailable",
    "search-moves": "six nodes whose replicas move under all faults, while clients also scroll and delete indexes",
}
