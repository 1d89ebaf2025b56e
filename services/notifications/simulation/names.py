"""Names and one-line descriptions of the notifications scenarios. They are defined in `scenarios.py`."""

SCENARIOS = {
    "notifications": "SNS delivers to queues, HTTP endpoints and the inbox, and mail is stored, under all faults",
    "notifications-failover": "the broker stops, and then all nodes lose power during deliveries and an upload",
}
