"""The section `[requests]` of every service's configuration."""

import msgspec


class RequestsSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[requests]` configuration section, for the request log that `orrery requests` reads."""

    record: bool = False
    """Whether the request log is always on. Otherwise it is on only while `orrery requests` asks for it. Recording
    turns off the fast paths, which lowers throughput."""
    record_messages: bool = False
    """Whether the request log always includes error messages, which can quote values from a request."""
    file: str = ""
    """An existing file to which the node appends every request, without a size limit. `orrery run --requests` sets
    it."""
