"""The text form of resources and other names from clients, for the request log and the audit log."""

from cluster.pipeline.permissions import Resource

NAME_CHARACTERS_MAX = 256


class _FormattedRange(str):
    """The text of a range whose bounds were too long to keep."""

    __slots__ = ()


def clip_resource(resource: Resource) -> Resource:
    """Returns a resource of limited size for which `format_resource` returns the same text."""
    if type(resource) is str or type(resource) is bytes:
        return resource[: NAME_CHARACTERS_MAX + 1]  # The extra character makes `clip_name` append its ellipsis.
    if type(resource) is tuple:
        has_long_bound = any(type(bound) is bytes and len(bound) > NAME_CHARACTERS_MAX for bound in resource)
        if has_long_bound:
            return _FormattedRange(format_resource(resource))
    return resource


def format_resource(resource: object) -> str:
    """Returns a resource as text. A prefix is `PREFIX*`, and another range is `START..END`."""
    if isinstance(resource, _FormattedRange):
        return str(resource)
    if isinstance(resource, str | bytes | None):
        return clip_name(resource or "")
    if not isinstance(resource, tuple) or [*map(type, resource)] != [bytes, bytes]:
        return clip_name(str(resource))  # Without users, nothing else has checked the type of a permission's field.
    start, end = resource
    is_single_key = end == start + b"\0"
    if is_single_key:
        return clip_name(start)
    is_whole_keyspace = start in (b"", b"\0") and not end
    if is_whole_keyspace:
        return "*"
    is_prefix = start and end and start[:-1] == end[:-1] and start[-1] + 1 == end[-1]
    if is_prefix:
        return f"{clip_name(start)}*"
    return f"{clip_name(start)}..{clip_name(end)}"


def clip_name(name: str | bytes, characters_max: int = NAME_CHARACTERS_MAX) -> str:
    """Returns a name as valid Unicode of limited length. Other bytes and lone surrogates become backslash escapes."""
    head = name[:characters_max]
    if isinstance(head, bytes):
        head = head.decode(errors="backslashreplace")
    elif not head.isascii():
        head = head.encode(errors="backslashreplace").decode()
    return head if len(name) <= characters_max else f"{head}…"


def describe_resource(resource: object, kind: str = "") -> str:
    """Returns a resource as a denial names it, such as `queue 'jobs'`. None stands for all resources."""
    return "all resources" if resource is None else f"{kind or 'resource'} {format_resource(resource)!r}"
