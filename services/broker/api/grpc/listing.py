"""The paging and size limits of the gRPC methods that list names, records and messages."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb

SEARCH_S = 0.4
"""The time after which a search starts no further read."""
DEFAULT_LIMIT = 100
LIMIT_MAX = 1000
DEFAULT_EXCERPT_BYTES = 1024
EXCERPT_BYTES_MAX = 2 << 20
HEADERS_MAX = 1000
HEADER_OVERHEAD_BYTES = 16
"""The bytes that each header counts in addition to its name and value, so that empty ones are limited too."""

Headers = Sequence[tuple[str, bytes | None]]


def select_names(
    names: Iterable[str],
    request: pb.ListTopicsRequest | pb.ListGroupsRequest | pb.ListQueuesRequest,
    is_visible: Callable[[str], bool] = lambda name: True,
) -> list[str]:
    """Returns the names that a request selects, in order."""
    prefix = request.prefix
    contains = request.contains
    matches = [name for name in names if name.startswith(prefix) and contains in name]
    if request.HasField("after"):
        after = request.after
        matches = [name for name in matches if name > after]
    visible = filter(is_visible, sorted(matches))
    return list(islice(visible, request.limit or None))


def response_limits(request: pb.SearchRecordsRequest | pb.ListMessagesRequest) -> tuple[int, int]:
    """Returns the maximum number of results, and the maximum bytes of an excerpt."""
    excerpt_bytes = min(request.excerpt_bytes or DEFAULT_EXCERPT_BYTES, EXCERPT_BYTES_MAX)
    fitting_results = max(1, EXCERPT_BYTES_MAX // 2 // excerpt_bytes)
    limit = min(request.limit or DEFAULT_LIMIT, LIMIT_MAX, fitting_results)
    return limit, excerpt_bytes


def excerpt(data: bytes | memoryview | None, bytes_max: int) -> pb.Excerpt | None:
    """Returns the first bytes of a value, or None for a null value."""
    return None if data is None else pb.Excerpt(data=bytes(data[:bytes_max]), size=len(data))


def header_excerpts(
    headers: Headers, bytes_max: int, data_types: Mapping[str, str] | None = None
) -> list[pb.HeaderExcerpt]:
    """Returns the first headers, with about `bytes_max` bytes in total."""
    excerpts = []
    left_bytes = bytes_max
    for name, value in headers[:HEADERS_MAX]:
        if left_bytes <= 0:
            break
        encoded_name = name.encode()
        header = pb.HeaderExcerpt(
            name=excerpt(encoded_name, left_bytes),
            value=excerpt(value, max(0, left_bytes - len(encoded_name))),
            data_type=data_types.get(name, "") if data_types else "",
        )
        excerpts.append(header)
        left_bytes -= HEADER_OVERHEAD_BYTES + len(encoded_name) + len(value or b"")
    return excerpts


def any_header_contains(headers: Headers, part: bytes) -> bool:
    """Returns whether a header contains `part` when it is written as `NAME=VALUE`."""
    return any(part in b"%b=%b" % (name.encode(), value or b"") for name, value in headers)
