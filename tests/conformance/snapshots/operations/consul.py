"""Instances, checks, keys and sessions in the registry. Its indexes also count the writes of Orrery's own nodes."""

from tests.conformance.snapshots.calls import LIFETIME_S, send


def _call(apis, method, path, body=None):
    return send(method, f"{apis.env['CONSUL_HTTP_ADDR']}/v1/{path}", body)


def register(apis, name, number):
    check = {"TTL": f"{LIFETIME_S}s", "Status": "passing"}
    # Nothing serves the instance, so the telemetry service must not scrape it.
    instance = {"Name": name, "Tags": [str(number)], "Meta": {"metrics": "off"}, "Check": check}
    _call(apis, "PUT", "agent/service/register", instance)


def warn(apis, name, number):
    _call(apis, "PUT", f"agent/check/warn/service:{name}?note={number}")


def put_key(apis, name, number):
    return _call(apis, "PUT", f"kv/{name}?flags={number}", number)


def lock_key(apis, name, number):
    session = {"Name": name, "TTL": f"{LIFETIME_S // 2}s", "LockDelay": "0s"}  # A session lasts for two TTLs.
    session_id = _call(apis, "PUT", "session/create", session)["ID"]
    return _call(apis, "PUT", f"kv/{name}?acquire={session_id}", number)


def read_health(apis, name, number):
    instances = _call(apis, "GET", f"health/service/{name}")
    return [(each["Service"]["Tags"], [check["Status"] for check in each["Checks"]]) for each in instances]


def read_key(apis, name, number):
    (entry,) = _call(apis, "GET", f"kv/{name}")
    return entry["Value"], entry["Flags"], entry["LockIndex"], "Session" in entry


def read_sessions(apis, name, number):
    return [session["Name"] for session in _call(apis, "GET", "session/list")].count(name)


def drop_instance(apis, name, number):
    _call(apis, "PUT", f"agent/service/deregister/{name}")


def drop_key(apis, name, number):
    return _call(apis, "DELETE", f"kv/{name}")
