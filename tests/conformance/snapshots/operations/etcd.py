"""Keys, history and leases in kv."""

from tests.conformance.clock.apis import encode
from tests.conformance.snapshots.calls import LIFETIME_S, send


def _call(apis, path, **body):
    """Returns the response. Of its header, only the revision is the same in each cluster."""
    response = send("POST", f"{apis.env['ETCDCTL_ENDPOINTS']}/v3/{path}", body)
    return response | {"header": response["header"]["revision"]}


def _keys_of(name):
    return {"key": encode(f"{name}/"), "range_end": encode(f"{name}0")}


def put(apis, name, number):
    return _call(apis, "kv/put", key=encode(f"{name}/{number % 3}"), value=encode(str(number)), prev_kv=True)


def grant_lease(apis, name, number):
    return _call(apis, "lease/grant", ID=len(name), TTL=LIFETIME_S)


def put_with_lease(apis, name, number):
    return _call(apis, "kv/put", key=encode(f"{name}/leased"), lease=len(name))


def read_history(apis, name, number):
    revision = int(_call(apis, "kv/range", key=encode(name))["header"])
    return _call(apis, "kv/range", revision=revision - 1, **_keys_of(name))


def compact(apis, name, number):
    return _call(apis, "kv/compaction", revision=_call(apis, "kv/range", key=encode(name))["header"])


def read_keys(apis, name, number):
    return _call(apis, "kv/range", **_keys_of(name))


def read_lease(apis, name, number):
    response = _call(apis, "lease/timetolive", ID=len(name), keys=True)
    return response.get("grantedTTL"), response.get("keys")


def drop_lease(apis, name, number):
    return _call(apis, "lease/revoke", ID=len(name))


def drop_keys(apis, name, number):
    return _call(apis, "kv/deleterange", **_keys_of(name))
