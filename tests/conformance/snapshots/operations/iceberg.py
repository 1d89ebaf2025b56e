"""Namespaces and tables in the catalog, whose metadata files are in the object store."""

from services.tables.simulation.workload import SCHEMA
from tests.conformance.snapshots.calls import send


def _call(apis, method, path, body=None):
    return send(method, f"{apis.env['PYICEBERG_CATALOG__DEFAULT__URI']}/v1/namespaces{path}", body)


def create_namespace(apis, name, number):
    return _call(apis, "POST", "", {"namespace": [name]})["namespace"]


def create_table(apis, name, number):
    _call(apis, "POST", f"/{name}/tables", {"name": "facts", "schema": SCHEMA})


def commit(apis, name, number):
    update = {"action": "set-properties", "updates": {f"property{number}": "set"}}
    _call(apis, "POST", f"/{name}/tables/facts", {"requirements": [], "updates": [update]})


def read_table(apis, name, number):
    metadata = _call(apis, "GET", f"/{name}/tables/facts")["metadata"]
    return metadata["properties"], len(metadata.get("metadata-log", ()))


def drop_table(apis, name, number):
    _call(apis, "DELETE", f"/{name}/tables/facts")
