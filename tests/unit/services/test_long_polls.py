"""A gRPC method whose request can ask it to wait is left out of the latency metric."""

from google.protobuf import descriptor_pool

from cluster.deployment.catalog import SERVICES, service_class


def can_wait(message, depth=2):
    return any(
        field.name in ("wait_ms", "wait_ms_max")
        or (depth and field.message_type and can_wait(field.message_type, depth - 1))
        for field in message.fields
    )


def test_every_method_with_a_wait_field_is_a_long_poll():
    found = {}
    for name, spec in SERVICES.items():
        for key, permission in service_class(spec).permissions.items():
            try:
                method = descriptor_pool.Default().FindMethodByName(f"orrery.{name}.v1.{key.replace('/', '.')}")
            except KeyError:
                continue  # A method of another project's API.
            if can_wait(method.input_type) and not (method.client_streaming or method.server_streaming):
                found[key] = permission.may_wait
    assert "Registry/ListServices" in found
    assert all(found.values()), found
