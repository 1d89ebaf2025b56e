"""Locks and their fencing tokens."""

from tests.conformance.snapshots.calls import LIFETIME_S, send


def _url(apis, name):
    return f"{apis.env['ORRERY_LOCK_ENDPOINTS']}/v1/lock/locks/lock-{name}"


def acquire(apis, name, number):
    if read_queue(apis, name, number):
        return "held"
    return send("POST", f"{_url(apis, name)}/acquire", {"ttl_s": LIFETIME_S, "owner": str(number)})["token"]


def read_queue(apis, name, number):
    return [(entry["owner"], entry["token"]) for entry in send("GET", _url(apis, name)).get("queue", ())]


def drop_holder(apis, name, number):
    return len(send("POST", f"{_url(apis, name)}/force-release", {"who": "test", "why": "test"}).get("released", ()))
