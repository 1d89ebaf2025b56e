"""The OpenAPI document of Orrery's APIs. `tests/conformance/gateway` validates it with third-party tools."""

import re
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.pb.descriptors import FILES
from net.rpc.openapi import ProtoFiles, build_openapi_document


@pytest.fixture(scope="module")
def document() -> Any:
    files = ProtoFiles(FILES)
    tags = {"ours": [], "etcd": []}  # type: ignore[var-annotated]
    for service in files.services:
        tags["ours" if service.full_name.startswith("orrery.") else "etcd"].append(service)
    return build_openapi_document(files, tags, {"title": "All", "version": "1"}, {"etcd"})


def references(part: object) -> Iterator[str]:
    if isinstance(part, dict):
        yield from (value for key, value in part.items() if key == "$ref")
        part = list(part.values())
    if isinstance(part, list):
        for inner in part:
            yield from references(inner)


def test_all_references_resolve(document: Any) -> None:
    for reference in set(references(document)):
        found = document
        for name in reference.removeprefix("#/").split("/"):
            found = found[name]


def test_operation_ids_are_unique_and_path_parameters_declared(document: Any) -> None:
    names = []
    for path, operations in document["paths"].items():
        for operation in operations.values():
            names.append(operation["operationId"])
            said = {each["name"] for each in operation.get("parameters", ()) if each["in"] == "path"}
            assert said == set(re.findall(r"{([\w.]+)}", path)), path
    assert len(set(names)) == len(names)


def test_fields_map_to_path_query_or_body(document: Any) -> None:
    configure = document["paths"]["/v1/broker/queues/{queue}"]["patch"]
    assert [each["name"] for each in configure["parameters"]] == ["queue"]
    assert configure["requestBody"]["content"]["application/json"]["schema"]["$ref"].endswith("/broker.QueueSettings")
    send = document["components"]["schemas"]["broker.SendRequestBody"]
    assert send["properties"].keys() == {"messages", "sqs_rules", "sqs_messages"}
    listed = document["paths"]["/v1/registry/services/{service}/instances"]["get"]["parameters"]
    assert [each["name"] for each in listed] == ["service", "tags", "passing_only", "block.index", "block.wait_ms_max"]


def test_only_always_present_response_fields_are_required(document: Any) -> None:
    schemas = document["components"]["schemas"]
    assert "ready" in schemas["broker.Queue"]["required"]
    assert "settings" not in schemas["broker.Queue"]["required"], "a message may be absent"
    assert "required" not in schemas["registry.Instance"], "clients send it, too"
    assert "required" not in schemas["etcdserverpb.RangeResponse"], "etcd leaves out what is 0"


def test_streams_are_ndjson(document: Any) -> None:
    (kind,) = document["paths"]["/v1/registry/changes"]["get"]["responses"]["200"]["content"]
    assert kind == "application/x-ndjson"


@given(st.binary(max_size=200) | st.integers(0, len(FILES) - 1).map(lambda at: FILES[:at] + b"\xff" + FILES[at + 1 :]))
def test_invalid_descriptor_set_raises_only_value_error(data: bytes) -> None:
    try:
        files = ProtoFiles(data)
        build_openapi_document(files, {"all": files.services}, {})
    except ValueError:
        pass


def test_a_set_without_its_imports_is_refused() -> None:
    with pytest.raises(ValueError, match="all that they import"):
        ProtoFiles(b"\x0a\x0b\x0a\x01a\x1a\x06b.proto"[:13])
