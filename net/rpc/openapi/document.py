"""Builds the OpenAPI 3.1 document for gRPC services as `net.rpc.transcoding` serves them.

Each path in a method's `google.api.http` option becomes an operation. Comments in the `.proto` files become
descriptions. A stream is one line of JSON per message.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING

from google.protobuf.descriptor import Descriptor

from net.rpc.openapi.schemas import OpenApiSchemas, Schema, reachable_message_names
from net.rpc.transcoding.bindings import ENTIRE_MESSAGE, Binding, service_http_bindings
from net.rpc.transcoding.fields import find_field
from net.rpc.transcoding.transcoder import JSON, LINES

if TYPE_CHECKING:
    from google.protobuf.descriptor import ServiceDescriptor

    from net.rpc.openapi.files import ProtoFiles

QUERY_DEPTH_MAX = 3
"""Maximum nesting depth of request fields that are listed as query parameters."""
_ERROR: Schema = {
    "type": "object",
    "description": "The error of a failed call.",
    "properties": {
        "code": {"type": "integer", "description": "The gRPC status code."},
        "status": {"type": "string", "description": "The code's name, such as NOT_FOUND."},
        "message": {"type": "string"},
    },
    "required": ["code", "message"],
}
_REF_OF_ERROR = {"$ref": "#/components/schemas/Error"}


def build_openapi_document(
    files: "ProtoFiles", tags: "Mapping[str, Iterable[ServiceDescriptor]]", info: Schema, sparse: Collection[str] = ()
) -> Schema:
    """Returns the document for the services in `tags`, grouped by tag. `info` is its `info` object.

    Responses of services whose tag is in `sparse` omit fields that have their default value.
    """
    bindings: list[tuple[str, Binding]] = []
    for tag, services in tags.items():
        for service in services:
            bindings += [(tag, binding) for binding in service_http_bindings(service)]
    sparse_messages = [binding.method.input_type for _, binding in bindings]
    sparse_messages += [binding.method.output_type for tag, binding in bindings if tag in sparse]
    schemas = OpenApiSchemas(files, reachable_message_names(sparse_messages))
    schemas.components["Error"] = _ERROR
    paths: dict[str, dict[str, object]] = {}
    names: set[str] = set()
    for tag, binding in bindings:
        _, full_service_name, method_name = binding.path.split("/")
        _package, _, service_name = full_service_name.rpartition(".")
        name = f"{service_name}_{method_name}"
        while name in names:
            name += "_"  # Another path of the same method.
        names.add(name)
        operation = {"operationId": name, "tags": [tag], **_operation_object(files, schemas, binding)}
        paths.setdefault(_openapi_path(binding), {})[binding.http_method.lower()] = operation
    return {
        "openapi": "3.1.1",
        "info": info,
        "tags": [{"name": tag} for tag in tags],
        "paths": paths,
        "components": {
            "schemas": schemas.components,
            "responses": {"Failure": {"description": "The call failed.", "content": {JSON: {"schema": _REF_OF_ERROR}}}},
        },
    }


def _openapi_path(binding: Binding) -> str:
    template = binding.template
    segments = list[str]()
    at = 0
    for variable in template.variables:
        segments += template.segments[at : variable.start]
        segments.append("{" + ".".join(variable.field_path) + "}")
        at = len(template.segments) if variable.end is None else variable.end
    segments += template.segments[at:]
    return "/" + "/".join(segments) + (f":{template.verb}" if template.verb else "")


def _operation_object(files: "ProtoFiles", schemas: OpenApiSchemas, binding: Binding) -> Schema:
    method = binding.method
    operation = Schema()
    if comment := files.leading_comment(method.full_name):
        first_sentence, _, _ = comment.replace("\n", " ").partition(". ")
        operation["summary"] = first_sentence.removesuffix(".")
        operation["description"] = comment
    in_path = {variable.field_path for variable in binding.template.variables}
    parameters = [_parameter_object(schemas, method.input_type, path, "path") for path in sorted(in_path)]
    if binding.body != ENTIRE_MESSAGE:
        bound_paths = in_path | {(binding.body,)}
        for path in _query_field_paths(method.input_type):
            is_bound = path in bound_paths or path[:1] in bound_paths
            if not is_bound:
                parameters.append(_parameter_object(schemas, method.input_type, path, "query"))
    if parameters:
        operation["parameters"] = parameters
    if binding.body:
        if binding.body == ENTIRE_MESSAGE:
            top_level_path_fields = {path[0] for path in in_path if len(path) == 1}
            body = schemas.message_schema(method.input_type, without=top_level_path_fields)
        else:
            body = schemas.field_schema(method.input_type.fields_by_name[binding.body])
        media_types = (JSON, LINES) if method.client_streaming else (JSON,)
        operation["requestBody"] = {"content": {media_type: {"schema": body} for media_type in media_types}}
    if binding.response_body:
        response = schemas.field_schema(method.output_type.fields_by_name[binding.response_body])
    else:
        response = schemas.message_schema(method.output_type)
    media_type = JSON
    response_description = "The response."
    if method.server_streaming:
        media_type = LINES
        response_description = "One line per message, streamed. A failed stream ends with a line that has `error`."
        response = {"type": "object", "properties": {"result": response, "error": _REF_OF_ERROR}}
    operation["responses"] = {
        "200": {"description": response_description, "content": {media_type: {"schema": response}}},
        "default": {"$ref": "#/components/responses/Failure"},
    }
    return operation


def _parameter_object(schemas: OpenApiSchemas, message: Descriptor, path: tuple[str, ...], place: str) -> Schema:
    field = find_field(message, path)
    assert field is not None, "bindings are checked, and query parameters come from the message"
    schema = schemas.field_schema(field)
    description = schema.pop("description", "")
    parameter: Schema = {"name": ".".join(path), "in": place, "schema": schema}
    if description:
        parameter["description"] = description
    return {**parameter, "required": True} if place == "path" else parameter


def _query_field_paths(message: Descriptor, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    for field in message.fields:
        inner = (*path, field.name)
        if find_field(message, (field.name,)) is not None:
            yield inner
        elif field.message_type is not None and not field.is_repeated and len(inner) < QUERY_DEPTH_MAX:
            yield from _query_field_paths(field.message_type, inner)
