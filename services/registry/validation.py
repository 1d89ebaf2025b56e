"""Validates client input. Each function raises InvalidRequest, whose message names the field and the limit.

`with_instance_defaults` fills in defaults for empty fields, so that all APIs use the same ones.
"""

import re
from collections.abc import Mapping, Sequence

import msgspec

from net.http.writer import TOKEN
from services.registry import limits
from services.registry.checks.probes.http import build_probe_request
from services.registry.checks.probes.network import parse_target
from services.registry.domain import PROBED_KINDS, CheckDefinition, CheckKind, Health, Instance, RegistryNode, fold_case
from services.registry.interface import InvalidRequest, TtlHeartbeat

_CONTROLS = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\ud800-\udfff]")
"""Characters forbidden in free text: terminal control characters, and surrogates, which UTF-8 cannot encode."""
_METADATA_KEY = re.compile(r"[A-Za-z0-9_./-]+")
_URL = re.compile(r"https?://[^/?#\s]+(?:[/?#]\S*)?")
_HOST_PORT = re.compile(r"(?:\[[0-9A-Fa-f:.%]+\]|[^\s\[\]/:]+):(?P<port>[0-9]{1,5})")
_GRPC_TARGET = re.compile(_HOST_PORT.pattern + r"(?:/[^\s]*)?")
_ALLOWED_BODY_CONTROLS = "\n\t\r"


def with_instance_defaults(
    instance: Instance, checks: Sequence[CheckDefinition], shared_node: str
) -> tuple[Instance, tuple[CheckDefinition, ...]]:
    """Returns the instance and its checks, with defaults for empty IDs, check names and the node name."""
    instance = msgspec.structs.replace(instance, id=instance.id or instance.service, node=instance.node or shared_node)
    completed = []
    for number, check in enumerate(checks, 1):
        suffix = f":{number}" if number > 1 else ""
        check_id = check.id or f"service:{instance.id}{suffix}"
        name = check.name or f"Service '{instance.service}' check"
        completed.append(msgspec.structs.replace(check, id=check_id, name=name, instance_id=instance.id))
    return instance, tuple(completed)


def validate_registration(instance: Instance, checks: Sequence[CheckDefinition]) -> None:
    """Checks an instance and the checks that are registered with it."""
    validate_instance(instance)
    if len(checks) > limits.CHECKS_MAX:
        raise InvalidRequest(f"checks: {len(checks)} of them; at most {limits.CHECKS_MAX}")
    seen: set[str] = set()
    for number, check in enumerate(checks):
        field = f"checks[{number}]"
        validate_check_definition(check, field)
        validate_probe(check, field)
        if check.kind in (CheckKind.NODE, CheckKind.MAINTENANCE):
            raise InvalidRequest(f"{field}.kind: {check.kind.value} cannot be registered")
        if fold_case(check.id) in seen:
            raise InvalidRequest(f"{field}.id: {check.id!r} is duplicated")
        seen.add(fold_case(check.id))


def validate_instance(instance: Instance) -> None:
    """Validates the fields of a service instance. The caller must first apply `with_instance_defaults` to it."""
    validate_service_name(instance.service)
    validate_id("id", instance.id)
    validate_node_name("node", instance.node)
    if instance.address:
        validate_address("address", instance.address)
    _check_number("port", instance.port, 0, limits.PORT_MAX)
    _check_named_ports(instance)
    _check_tags(instance.tags)
    _check_metadata("metadata", instance.metadata)
    _check_number("weights.passing", instance.weights.passing, 1, limits.WEIGHT_MAX)
    _check_number("weights.warning", instance.weights.warning, 0, limits.WEIGHT_MAX)


def _check_named_ports(instance: Instance) -> None:
    ports = instance.ports
    if not ports:
        return
    if len(ports) > limits.NAMED_PORTS_MAX:
        raise InvalidRequest(f"ports: there are {len(ports)}, and the limit is {limits.NAMED_PORTS_MAX}")
    for port in ports:
        validate_id("ports.name", port.name)
        _check_number("ports.port", port.port, 1, limits.PORT_MAX)
    names = {port.name for port in ports}
    numbers = {port.port for port in ports}
    if len(names) < len(ports) or len(numbers) < len(ports):
        raise InvalidRequest("ports: names and numbers must be unique")
    defaults = [port.port for port in ports if port.is_default]
    if len(defaults) != 1:
        raise InvalidRequest("ports: exactly one port must be the default")
    if defaults[0] != instance.port:
        raise InvalidRequest("port: must be omitted or equal to the default of ports")


def validate_node(node: RegistryNode) -> None:
    """Checks a node's name, address and metadata."""
    validate_node_name("node", node.name)
    validate_address("node_address", node.address)
    _check_metadata("node.metadata", node.metadata)


def validate_service_name(service: str) -> None:
    """Checks a service name. As in Consul, any text is valid; DNS resolves only single-label names."""
    _check_text("service", service, limits.SERVICE_BYTES_MAX, needed=True)


def validate_node_name(field: str, name: str) -> None:
    """Checks a node name: any text without a slash, which is the separator in kv keys."""
    _check_text(field, name, limits.NODE_BYTES_MAX, needed=True)
    if "/" in name:
        raise InvalidRequest(f"{field}: has a slash in it ({_quote_truncated(name)})")


def validate_address(field: str, address: str) -> None:
    """Checks an address. As in Consul, any text is valid, even a URL. DNS serves only host names and IP addresses."""
    _check_text(field, address, limits.RECORD_BYTES_MAX, needed=True)


def validate_id(field: str, text: str) -> None:
    """Validates the ID of an instance or of a check."""
    _check_text(field, text, limits.ID_BYTES_MAX, needed=True)


def validate_check_definition(check: CheckDefinition, field: str) -> None:
    """Validates the definition of a health check. `field` is its path in the request."""
    validate_id(f"{field}.id", check.id)
    _check_free_text(f"{field}.name", check.name, needed=True)
    _check_free_text(f"{field}.notes", check.notes)
    if check.instance_id:
        validate_id(f"{field}.instance_id", check.instance_id)
    for name, count in (
        ("successes_before_passing", check.successes_before_passing),
        ("failures_before_critical", check.failures_before_critical),
    ):
        _check_number(f"{field}.{name}", count, 1, limits.THRESHOLD_MAX)
    if check.deregister_critical_after_ms:
        _check_number(
            f"{field}.deregister_critical_after_ms",
            check.deregister_critical_after_ms,
            limits.DEREGISTER_AFTER_MS_MIN,
            limits.TIME_MS_MAX,
        )
    if check.kind is CheckKind.TTL:
        _check_number(f"{field}.ttl_ms", check.ttl_ms, limits.TTL_MS_MIN, limits.TIME_MS_MAX)
    elif check.kind in PROBED_KINDS:
        _check_number(f"{field}.interval_ms", check.interval_ms, limits.INTERVAL_MS_MIN, limits.TIME_MS_MAX)
        _check_number(f"{field}.timeout_ms", check.timeout_ms, 0, limits.TIME_MS_MAX)
        _check_target(check, field)


def validate_probe(check: CheckDefinition, field: str) -> None:
    """Rejects a check whose probe could never be sent, because it would stay critical forever."""
    try:
        if check.kind is CheckKind.HTTP:
            build_probe_request(check).to_outgoing()
        elif check.kind in PROBED_KINDS:
            parse_target(check.target)
    except ValueError as error:
        raise InvalidRequest(f"{field}: {error}") from error


def validate_heartbeat(beat: TtlHeartbeat) -> None:
    """Checks a heartbeat of a TTL check."""
    validate_node_name("node", beat.node)
    validate_id("check_id", beat.check_id)
    if not isinstance(beat.health, Health):
        raise InvalidRequest("health: unknown")


def _check_tags(tags: Sequence[str]) -> None:
    for number, tag in enumerate(tags):
        _check_free_text(f"tags[{number}]", tag)


def _check_metadata(field: str, metadata: Mapping[str, str]) -> None:
    if len(metadata) > limits.METADATA_MAX:
        raise InvalidRequest(f"{field}: {len(metadata)} of them; at most {limits.METADATA_MAX}")
    for key, value in metadata.items():
        if len(key) > limits.METADATA_KEY_BYTES_MAX:
            raise InvalidRequest(
                f"{field}: a key is longer than {limits.METADATA_KEY_BYTES_MAX} characters ({_quote_truncated(key)})"
            )
        if _METADATA_KEY.fullmatch(key) is None:
            raise InvalidRequest(
                f"{field}: a key has other characters than letters, digits and _ . / - ({_quote_truncated(key)})"
            )
        _check_free_text(f"{field}[{key}]", value)
        if len(value.encode()) > limits.METADATA_VALUE_BYTES_MAX:
            raise InvalidRequest(f"{field}[{key}]: longer than {limits.METADATA_VALUE_BYTES_MAX} bytes")


def _check_target(check: CheckDefinition, field: str) -> None:
    name = f"{field}.{'url' if check.kind is CheckKind.HTTP else 'target'}"
    _check_text(name, check.target, limits.TARGET_BYTES_MAX, needed=True)
    if check.kind is CheckKind.HTTP:
        if _URL.fullmatch(check.target) is None:
            raise InvalidRequest(f"{name}: not a URL of http or https ({_quote_truncated(check.target)})")
        _check_http_request(check, field)
        return
    match = _HOST_PORT.fullmatch(check.target) if check.kind is CheckKind.TCP else _GRPC_TARGET.fullmatch(check.target)
    if match is None:
        raise InvalidRequest(f"{name}: not host:port ({_quote_truncated(check.target)})")
    _check_number(f"{name}: the port", int(match["port"]), 1, limits.PORT_MAX)


def _check_http_request(check: CheckDefinition, field: str) -> None:
    if len(check.method) > limits.METHOD_BYTES_MAX or TOKEN.fullmatch(check.method) is None:
        raise InvalidRequest(f"{field}.method: not a method of HTTP ({_quote_truncated(check.method)})")
    if len(check.headers) > limits.HEADERS_MAX:
        raise InvalidRequest(f"{field}.headers: {len(check.headers)} of them; at most {limits.HEADERS_MAX}")
    for name, value in check.headers:
        if len(name) > limits.HEADER_NAME_BYTES_MAX or TOKEN.fullmatch(name) is None:
            raise InvalidRequest(f"{field}.headers: not the name of a header ({_quote_truncated(name)})")
        _check_text(f"{field}.headers[{name}]", value, limits.HEADER_VALUE_BYTES_MAX)
    if len(check.body.encode("utf-8", "replace")) > limits.BODY_BYTES_MAX:
        raise InvalidRequest(f"{field}.body: longer than {limits.BODY_BYTES_MAX} bytes")
    if not all(letter.isprintable() or letter in _ALLOWED_BODY_CONTROLS for letter in check.body):
        raise InvalidRequest(f"{field}.body: contains control characters")


def _check_text(field: str, text: str, bytes_max: int, *, needed: bool = False) -> None:
    if needed and not text.strip():
        raise InvalidRequest(f"{field}: is missing")
    if not text.isprintable():
        raise InvalidRequest(f"{field}: contains characters that cannot be printed ({_quote_truncated(text)})")
    if len(text.encode()) > bytes_max:
        raise InvalidRequest(f"{field}: longer than {bytes_max} bytes")


def _check_free_text(field: str, text: str, *, needed: bool = False) -> None:
    if needed and not text.strip():
        raise InvalidRequest(f"{field}: is missing")
    if _CONTROLS.search(text):
        raise InvalidRequest(f"{field}: contains control characters ({_quote_truncated(text)})")


def _check_number(field: str, number: int, least: int, most: int) -> None:
    if not least <= number <= most:
        raise InvalidRequest(f"{field}: is {number}; it must be from {least} to {most}")


def _quote_truncated(text: str) -> str:
    return ascii(text[:60]) + ("..." if len(text) > 60 else "")
