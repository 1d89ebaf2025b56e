"""Converts between the registry's domain classes and the messages of `orrery.registry.v1`.

The `*_from_message` functions raise InvalidRequest for values that the classes cannot represent.
`services.registry.validation` checks required fields and limits.
"""

from collections.abc import Iterable

from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from services.registry import domain
from services.registry.domain import CheckKind, Health
from services.registry.interface import (
    CatalogueStaleness,
    Endpoint,
    HealthCheck,
    InvalidRequest,
    NodeView,
    TtlHeartbeat,
)

_HEALTH_NUMBERS = {Health.PASSING: pb.PASSING, Health.WARNING: pb.WARNING, Health.CRITICAL: pb.CRITICAL}
_HEALTHS = {number: health for health, number in _HEALTH_NUMBERS.items()}


def health_from_message(number: "pb.Health.ValueType", otherwise: Health) -> Health:
    """Converts a protobuf health value to `Health`. Returns `otherwise` if the value is unspecified."""
    if number == pb.HEALTH_UNSPECIFIED:
        return otherwise
    health = _HEALTHS.get(number)
    if health is None:
        raise InvalidRequest(f"health: unknown value {number}")
    return health


def instance_from_message(message: pb.Instance) -> domain.Instance:
    """Converts a protobuf message to an `Instance`, without its health checks."""
    weights = domain.Weights()
    if message.HasField("weights"):
        weights = domain.Weights(message.weights.passing, message.weights.warning)
    return domain.Instance(
        node=message.node,
        id=message.id,
        service=message.service,
        address=message.address,
        port=message.port,
        tags=tuple(message.tags),
        metadata=dict(message.metadata),
        weights=weights,
    )


def checks_from_message(messages: Iterable[pb.CheckDefinition]) -> tuple[domain.CheckDefinition, ...]:
    """Converts the health checks in a registration request to domain objects."""
    return tuple(_check_from_message(message, f"checks[{number}]") for number, message in enumerate(messages))


def _check_from_message(message: pb.CheckDefinition, field: str) -> domain.CheckDefinition:
    kind = message.WhichOneof("kind")
    if kind is None:
        raise InvalidRequest(f"{field}.kind: is missing: ttl, http, tcp or grpc")
    http = message.http
    tcp = message.tcp
    grpc = message.grpc
    return domain.CheckDefinition(
        id=message.id,
        name=message.name,
        kind=CheckKind(kind),
        notes=message.notes,
        ttl_ms=message.ttl.ttl_ms,
        interval_ms=http.interval_ms or tcp.interval_ms or grpc.interval_ms,
        timeout_ms=http.timeout_ms or tcp.timeout_ms or grpc.timeout_ms,
        target=http.url or tcp.address or grpc.target,
        method=http.method or "GET",
        headers=tuple((header.name, header.value) for header in http.headers),
        body=http.body,
        follows_redirects=not http.disable_redirects,
        use_tls=grpc.use_tls,
        skip_tls_verification=http.skip_tls_verification or grpc.skip_tls_verification,
        successes_before_passing=message.successes_before_passing or 1,
        failures_before_critical=message.failures_before_critical or 1,
        deregister_critical_after_ms=message.deregister_critical_after_ms,
        initial=health_from_message(message.initial, Health.CRITICAL),
    )


def heartbeat_from_message(message: pb.Beat) -> TtlHeartbeat:
    """Converts the protobuf message of a TTL check's heartbeat to a domain object."""
    return TtlHeartbeat(
        message.node, message.check_id, health_from_message(message.health, Health.PASSING), message.output
    )


def instance_to_message(instance: domain.Instance, checks: Iterable[domain.CheckDefinition] = ()) -> pb.Instance:
    """Builds the message for an instance."""
    message = pb.Instance(
        service=instance.service,
        id=instance.id,
        node=instance.node,
        address=instance.address,
        port=instance.port,
        tags=instance.tags,
        metadata=instance.metadata,
        weights=pb.Weights(passing=instance.weights.passing, warning=instance.weights.warning),
    )
    message.checks.extend(map(_check_definition_to_message, checks))
    return message


def _check_definition_to_message(check: domain.CheckDefinition) -> pb.CheckDefinition:
    message = pb.CheckDefinition(
        id=check.id,
        name=check.name,
        notes=check.notes,
        successes_before_passing=check.successes_before_passing,
        failures_before_critical=check.failures_before_critical,
        deregister_critical_after_ms=check.deregister_critical_after_ms,
        initial=_HEALTH_NUMBERS[check.initial],
    )
    times = {"interval_ms": check.interval_ms, "timeout_ms": check.timeout_ms}
    if check.kind is CheckKind.TTL:
        message.ttl.ttl_ms = check.ttl_ms
    elif check.kind is CheckKind.HTTP:
        headers = [pb.Header(name=name, value=value) for name, value in check.headers]
        message.http.CopyFrom(
            pb.HttpCheck(
                url=check.target,
                method=check.method,
                headers=headers,
                body=check.body,
                skip_tls_verification=check.skip_tls_verification,
                disable_redirects=not check.follows_redirects,
                **times,
            )
        )
    elif check.kind is CheckKind.TCP:
        message.tcp.CopyFrom(pb.TcpCheck(address=check.target, **times))
    elif check.kind is CheckKind.GRPC:
        message.grpc.CopyFrom(
            pb.GrpcCheck(
                target=check.target, use_tls=check.use_tls, skip_tls_verification=check.skip_tls_verification, **times
            )
        )
    return message


def check_to_message(check: HealthCheck) -> pb.Check:
    """Converts a health check and its state to a protobuf message."""
    definition = check.definition
    state = check.state
    return pb.Check(
        id=definition.id,
        node=check.node,
        name=definition.name,
        notes=definition.notes,
        instance_id=definition.instance_id,
        service=check.service,
        health=_HEALTH_NUMBERS[state.health],
        output=state.output,
        changed_at_ms=state.changed_at_ms,
        kind=definition.kind.value,
    )


def endpoint_to_message(endpoint: Endpoint) -> pb.Endpoint:
    """Builds the message for an instance and its health."""
    return pb.Endpoint(
        instance=instance_to_message(endpoint.instance),
        address=endpoint.address,
        health=_HEALTH_NUMBERS[endpoint.health],
        checks=map(check_to_message, endpoint.checks),
        index=endpoint.index,
    )


def node_to_message(view: NodeView) -> pb.Node:
    """Builds the message for a node and its node-level checks."""
    return pb.Node(
        name=view.node.name,
        address=view.node.address,
        metadata=view.node.metadata,
        checks=map(check_to_message, view.checks),
    )


def freshness_message(index: int, staleness: CatalogueStaleness) -> pb.Freshness:
    """Builds the index and staleness message that every read response includes."""
    return pb.Freshness(index=index, stale=staleness.is_stale, stale_ms=staleness.behind_ms)
