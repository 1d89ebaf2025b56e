"""Discovers the services that have JSON APIs from the `.proto` files. New services need no change here."""

from functools import cache

from google.protobuf.descriptor import ServiceDescriptor

from cluster.pb.descriptors import FILES
from net.rpc.openapi import ProtoFiles, build_openapi_document
from net.rpc.transcoding import service_http_bindings
from services.gateway.routing.route import UpstreamSpec

ETCD = "kv"
"""The name of the service that implements etcd's API under etcd's own paths."""
_INFO: dict[str, object] = {
    "title": "Orrery",
    "version": "1",
    "description": "The JSON APIs of this cluster's services. 64-bit integers are strings, and bytes are"
    " base64; streams are one line per message. A path under `/v3/` is etcd's own API. Objects use the S3 API.",
}


@cache
def builtin_proto_files() -> ProtoFiles:
    """Returns the proto files of Orrery's own services."""
    return ProtoFiles(FILES)


@cache
def builtin_apis() -> dict[str, list[ServiceDescriptor]]:
    """Returns the gRPC services that have JSON bindings, by the registry name of their process."""
    found: dict[str, list[ServiceDescriptor]] = {}
    for service in builtin_proto_files().services:
        for binding in service_http_bindings(service)[:1]:
            version, name, *_ = binding.template.segments
            found.setdefault(name if version == "v1" else ETCD, []).append(service)
    return dict(sorted(found.items()))


def is_builtin_service(spec: UpstreamSpec) -> bool:
    """Returns whether an upstream is one of the services in `builtin_apis`, accessed over HTTP/1.1."""
    return spec.cluster_service in builtin_apis() and spec.protocol == "http/1.1"


def has_json_api(spec: UpstreamSpec) -> bool:
    """Returns whether an upstream has a JSON API, built in or from descriptors, so that errors must be JSON too."""
    return bool(spec.descriptors) or is_builtin_service(spec)


@cache
def openapi_document() -> dict[str, object]:
    """Returns the OpenAPI document of all JSON APIs."""
    return build_openapi_document(builtin_proto_files(), builtin_apis(), _INFO, {ETCD})
