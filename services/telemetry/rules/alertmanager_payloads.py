"""The request bodies of Alertmanager's API v2 and of its webhook format (version 4)."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

import msgspec

from services.telemetry.promql.literals import quote
from services.telemetry.rules.state import Alert
from services.telemetry.series import Labels

ZERO_TIME = "0001-01-01T00:00:00Z"
"""Go's zero time, which means that a time is not set."""


def format_time(time_ms: int | None) -> str:
    """Formats a Unix time in milliseconds as RFC 3339. None gives ZERO_TIME."""
    if time_ms is None:
        return ZERO_TIME
    time = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time_ms)
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def fingerprint(labels: Labels) -> str:
    """Returns the fingerprint that Alertmanager computes for a label set, a 64-bit FNV-1a hash."""
    result = 0xCBF29CE484222325
    for byte in b"".join([text.encode() + b"\xff" for pair in labels for text in pair]):
        result = (result ^ byte) * 0x100000001B3 % 2**64
    return f"{result:016x}"


def _to_json(alert: Alert, valid_until_ms: int | None) -> dict[str, object]:
    return {
        "labels": dict(alert.labels),
        "annotations": dict(alert.annotations),
        "startsAt": format_time(alert.fired_at_ms),
        "endsAt": format_time(valid_until_ms if alert.resolved_at_ms is None else alert.resolved_at_ms),
    }


def alertmanager_body(alerts: Sequence[Alert], valid_until_ms: int) -> bytes:
    """Encodes alerts for `POST /api/v2/alerts`. Alertmanager resolves a firing alert at `valid_until_ms`."""
    return msgspec.json.encode([_to_json(alert, valid_until_ms) for alert in alerts])


def webhook_body(alerts: Sequence[Alert], external_url: str) -> bytes:
    """Encodes a webhook notification for alerts that share one `alertname`, in Alertmanager's format."""
    name = dict(alerts[0].labels)["alertname"]
    message = {
        "version": "4",
        "groupKey": f"{{}}:{{alertname={quote(name)}}}",
        "truncatedAlerts": 0,
        "status": "firing" if any(alert.state == "firing" for alert in alerts) else "resolved",
        "receiver": "orrery",
        "groupLabels": {"alertname": name},
        "commonLabels": _common_pairs([alert.labels for alert in alerts]),
        "commonAnnotations": _common_pairs([alert.annotations for alert in alerts]),
        "externalURL": external_url,
        "alerts": [
            {
                "status": alert.state,
                **_to_json(alert, None),
                "generatorURL": "",
                "fingerprint": fingerprint(alert.labels),
            }
            for alert in alerts
        ],
    }
    return msgspec.json.encode(message)


def _common_pairs(label_sets: Sequence[Labels]) -> dict[str, str]:
    return dict(sorted(set(label_sets[0]).intersection(*label_sets[1:])))
