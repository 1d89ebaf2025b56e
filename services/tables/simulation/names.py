"""Names and one-line descriptions of the scenarios of the tables service. They are defined in `scenarios.py`."""

SCENARIOS = {
    "tables": "clients commit snapshots through three catalog nodes to three object nodes, under all kinds of faults",
    "tables-outcomes": "catalog nodes are isolated in the middle of a commit, and the object store pauses and stops",
}
