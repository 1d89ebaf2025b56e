"""Indexes, mappings and aliases in the search service."""

from tests.conformance.snapshots.calls import send


def _call(apis, method, path, body=None):
    return send(method, f"{apis.env['OPENSEARCH_URL']}/{path}", body)


def create_index(apis, name, number):
    return _call(apis, "PUT", name, {"settings": {"number_of_shards": 1}})


def index(apis, name, number):
    """Also adds a field to the mapping."""
    return _call(apis, "PUT", f"{name}/_doc/{number % 2}?refresh=true", {"text": "word", f"field{number}": number})


def update(apis, name, number):
    return _call(apis, "POST", f"{name}/_update/1?refresh=true", {"doc": {"amount": number}})


def add_alias(apis, name, number):
    return _call(apis, "PUT", f"{name}/_alias/{name}-{number}")


def read_hits(apis, name, number):
    query = {"query": {"match": {"text": "word"}}, "seq_no_primary_term": True, "version": True}
    hits = _call(apis, "POST", f"{name}/_search", query)["hits"]["hits"]
    return {hit["_id"]: (hit["_source"], hit["_version"], hit["_seq_no"], hit["_primary_term"]) for hit in hits}


def read_schema(apis, name, number):
    return _call(apis, "GET", f"{name}/_mapping"), _call(apis, "GET", f"{name}/_alias")


def drop_index(apis, name, number):
    return _call(apis, "DELETE", name)
