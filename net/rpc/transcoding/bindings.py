"""The routing table from HTTP requests to gRPC methods, built from the services' `google.api.http` options."""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import NamedTuple, Protocol

from google.api import annotations_pb2
from google.protobuf.descriptor import Descriptor, MethodDescriptor, ServiceDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from net.rpc.transcoding.encoding import SPECIAL_TYPES
from net.rpc.transcoding.fields import find_field
from net.rpc.transcoding.template import Template, parse_template

ENTIRE_MESSAGE = "*"
"""The value of `body` that maps the request body to the entire message. Query parameters are then ignored."""


class HttpRule(Protocol):
    """The fields of google.api.HttpRule that this module uses, declared because the library is untyped."""

    body: str
    response_body: str

    def WhichOneof(self, name: str) -> str | None:  # noqa: N802
        ...


class BindingError(ValueError):
    """An invalid or conflicting `google.api.http` annotation on an RPC method."""


@dataclass(frozen=True, eq=False)
class Binding:
    """An HTTP method and path template for a gRPC method.

    protobuf recomputes descriptor attributes on every access, so those that requests need are cached.
    """

    method: MethodDescriptor
    http_method: str
    template: Template
    body: str
    """The request field that receives the HTTP body: a name, `*` for the whole message, or empty for none."""
    response_body: str
    """The field to send as the response body, or empty for the entire message."""

    @cached_property
    def path(self) -> str:
        """The gRPC path of the method."""
        service = self.method.containing_service
        assert service is not None
        return f"/{service.full_name}/{self.method.name}"

    @cached_property
    def request_type(self) -> type[Message]:
        return GetMessageClass(self.method.input_type)

    @cached_property
    def response_type(self) -> type[Message]:
        return GetMessageClass(self.method.output_type)

    @cached_property
    def has_unbounded_response(self) -> bool:
        return _has_unbounded_fields(self.method.output_type)

    @cached_property
    def streams_requests(self) -> bool:
        return self.method.client_streaming

    @cached_property
    def streams_responses(self) -> bool:
        return self.method.server_streaming


def _has_unbounded_fields(kind: Descriptor, within: tuple[Descriptor, ...] = ()) -> bool:
    """Returns whether a message contains a repeated or well-known field. `within` lists the enclosing types."""
    for field in kind.fields:
        if field.is_repeated:
            return True
        nested = field.message_type
        if nested is None or nested in within:
            continue
        if nested.full_name in SPECIAL_TYPES or _has_unbounded_fields(nested, (*within, kind)):
            return True
    return False


class RouteMatch(NamedTuple):
    """The binding that matches a request, and the values of its path variables."""

    binding: Binding
    variables: list[tuple[tuple[str, ...], str]]


class RouteTable:
    """The HTTP bindings of gRPC services. Literal paths match first, then templates by specificity."""

    def __init__(self, services: Iterable[ServiceDescriptor], *, by_name: bool = False) -> None:
        """Builds the table. Raises BindingError or TemplateError for an invalid or duplicate annotation.

        With `by_name`, methods without an annotation are routed as `POST /package.Service/Method`.
        """
        self._literal: dict[str, dict[str, Binding]] = {}
        self._templates: list[tuple[Template, dict[str, Binding]]] = []
        for service in services:
            for binding in service_http_bindings(service, by_name=by_name):
                self._add_binding(binding)
        self._templates.sort(key=lambda entry: entry[0].specificity_key)
        self._candidates: dict[tuple[str, int], list[tuple[Template, Binding]]] = {}
        """A cache of candidate templates, by HTTP method and number of path segments."""
        self.find = lru_cache(maxsize=256)(self._find_uncached)
        """Returns the binding for an HTTP method and a percent-encoded path, or None. GET bindings also serve HEAD.
        Results are cached, because many clients repeat the same request.
        """

    def _find_uncached(self, http_method: str, path: str) -> RouteMatch | None:
        if http_method == "HEAD":
            http_method = "GET"
        methods = self._literal.get(path)
        if methods is not None and http_method in methods:
            return RouteMatch(methods[http_method], [])
        if path[:1] != "/":
            return None
        parts = path[1:].split("/")
        for template, binding in self._candidate_templates(http_method, len(parts)):
            variables = template.match_parts(parts)
            if variables is not None:
                return RouteMatch(binding, variables)
        return None

    def _candidate_templates(self, http_method: str, length: int) -> list[tuple[Template, Binding]]:
        candidates = self._candidates.get((http_method, length))
        if candidates is None:
            candidates = [
                (template, by_method[http_method])
                for template, by_method in self._templates
                if http_method in by_method and template.accepts_segment_count(length)
            ]
            if candidates:  # Caching misses would let clients exhaust memory.
                self._candidates[http_method, length] = candidates
        return candidates

    def allowed_methods(self, path: str) -> list[str]:
        methods = set(self._literal.get(path, ()))
        for template, by_method in self._templates:
            if template.match(path) is not None:
                methods.update(by_method)
        if "GET" in methods:
            methods.add("HEAD")
        return sorted(methods)

    def _add_binding(self, binding: Binding) -> None:
        template = binding.template
        if template.is_literal:
            text = "/" + "/".join(template.segments) + (f":{template.verb}" if template.verb else "")
            methods = self._literal.setdefault(text, {})
        else:
            # Templates that differ only in variable names match the same paths.
            shape = (template.segments, template.verb)
            for known, by_method in self._templates:
                if (known.segments, known.verb) == shape and binding.http_method in by_method:
                    raise BindingError(f"{binding.http_method} {template.text} is bound twice")
            methods = {}
            self._templates.append((template, methods))
        if binding.http_method in methods:
            raise BindingError(f"{binding.http_method} {template.text} is bound twice")
        methods[binding.http_method] = binding


def service_http_bindings(service: ServiceDescriptor, *, by_name: bool = False) -> list[Binding]:
    """Returns the bindings of a service's annotated methods and, with `by_name`, default bindings for the rest."""
    bindings: list[Binding] = []
    for method in service.methods:
        options = method.GetOptions()
        if not options.HasExtension(annotations_pb2.http):
            if by_name:
                template = parse_template(f"/{service.full_name}/{method.name}")
                bindings.append(Binding(method, "POST", template, body=ENTIRE_MESSAGE, response_body=""))
            continue
        rule = options.Extensions[annotations_pb2.http]
        bindings.append(_binding_from_rule(method, rule))
        for additional in rule.additional_bindings:
            if additional.additional_bindings:
                raise BindingError(f"{method.full_name}: additional bindings cannot have additional bindings")
            bindings.append(_binding_from_rule(method, additional))
    return bindings


def _binding_from_rule(method: MethodDescriptor, rule: HttpRule) -> Binding:
    pattern = rule.WhichOneof("pattern")
    if pattern is None:
        raise BindingError(f"{method.full_name}: a binding without a path")
    if pattern == "custom":
        custom = getattr(rule, pattern)
        http_method = str(custom.kind)
        path = str(custom.path)
    else:
        http_method = pattern.upper()
        path = str(getattr(rule, pattern))
    binding = Binding(method, http_method, parse_template(path), rule.body, rule.response_body)
    _validate_binding(binding)
    return binding


def _validate_binding(binding: Binding) -> None:
    method = binding.method
    request = binding.method.input_type
    for variable in binding.template.variables:
        field = find_field(request, variable.field_path)
        if field is None or field.is_repeated:
            name = ".".join(variable.field_path)
            raise BindingError(f"{method.full_name}: {request.full_name} has no field {name} that a path can set")
    for name, message in ((binding.body, request), (binding.response_body, method.output_type)):
        _check_field(method, name, message)
    if method.client_streaming and binding.body != ENTIRE_MESSAGE:
        raise BindingError(f'{method.full_name}: a stream of requests needs body: "*"')


def _check_field(method: MethodDescriptor, name: str, message: Descriptor) -> None:
    if name not in ("", ENTIRE_MESSAGE) and name not in message.fields_by_name:
        raise BindingError(f"{method.full_name}: {message.full_name} has no field {name}")
