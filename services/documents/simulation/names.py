"""Names and one-line descriptions of the documents scenarios. They are defined in `scenarios.py`."""

SCENARIOS = {
    "documents": "transfers and list appends on a table with an index and a stream, under splits and random faults",
    "documents-races": "scripted races of splits, late proposals and partitions with writes, transactions and reads",
    "documents-moves": "the same on six nodes whose replicas move, with the loss of a disk and of a zone",
    "documents-cleanup": "transfers without idempotency tokens under random faults, while decisions are deleted early",
}
