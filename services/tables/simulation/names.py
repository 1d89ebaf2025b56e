"""Names and one-line descriptions of the scenarios of the tables service. They are defined in `scenarios.py`."""

SCENARIOS: dict[str, str] = {}
