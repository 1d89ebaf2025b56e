"""Describes Kafka requests to the request pipeline.

The operations are public for the pipeline, because Kafka authorizes each topic or group of a request separately. The
checks in `security/` report their denials to the request.
"""

from base64 import urlsafe_b64encode
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import islice
from typing import TYPE_CHECKING, Any

from cluster.pipeline import DENIED, OK, Pipeline
from cluster.pipeline.core import UNKNOWN
from cluster.stream.codec import StreamRequest
from net.bearer import INTERNAL_CLIENT
from services.broker.api.outcomes import outcome_of_response
from services.broker.catalog import Catalog
from services.broker.wire.codec import NO_UUID, KafkaMessage, KafkaRequest
from services.broker.wire.messages.connection import ApiVersionsRequest

if TYPE_CHECKING:
    from services.broker.api.faults.profile import FaultProfile

NAMES_EXAMINED_MAX = 1000
"""The maximum number of names that are examined to find a request's resources. A request can repeat a name."""
DENIALS_REMEMBERED_MAX = 256

_READS = (
    "ApiVersions", "ConsumerGroup", "Describe", "Fetch", "FindCoordinator", "Heartbeat", "List", "Metadata",
    "OffsetFetch", "OffsetForLeaderEpoch", "Sasl", "ShareGroup",
)  # fmt: skip
"""The name prefixes of the APIs that change no stored data, unless their handlers set `is_write`."""
_LONG_POLLS = frozenset({"Fetch", "JoinGroup", "SyncGroup"})
_RESOURCE_FIELDS = frozenset({
    "coordinator_keys", "creations", "filters", "group_id", "group_ids", "groups", "groups_names", "key", "markers",
    "name", "resource_name", "resource_name_filter", "resources", "topic", "topic_data", "topic_id", "topic_names",
    "topic_partitions", "topics", "transactional_id", "transactional_ids", "transactions", "v3_and_below_topics",
    "v3_and_below_transactional_id",
})  # fmt: skip
"""The fields of requests that hold the names or IDs of topics, groups and transactions, or structures with them."""


class KafkaOperations:
    """The operations of the protocol `kafka`, which all of a broker's Kafka listeners share."""

    def __init__(self, pipeline: Pipeline, requests: Iterable[type[KafkaRequest[Any]]], catalog: Catalog) -> None:
        self.pipeline = pipeline
        self.protocol = pipeline.protocol("kafka")
        self.catalog = catalog
        kinds: list[type[KafkaRequest[Any]]] = [*requests, ApiVersionsRequest]
        names = {kind.api.key: kind.__name__.removesuffix("Request") for kind in kinds}
        self.by_key = {
            key: self.protocol.operation(name, is_write=not name.startswith(_READS)) for key, name in names.items()
        }
        self.request_types = {self.by_key[kind.api.key]: kind for kind in kinds}
        self.long_poll_keys = frozenset(key for key, name in names.items() if name in _LONG_POLLS)
        self.unknown = self.protocol.operation(UNKNOWN)


class KafkaClientRequest(StreamRequest):
    """A Kafka request in the pipeline. Its `outcome` is set as soon as it is known, before `finish`."""

    client_id = ""
    may_have_errors = True
    """Whether the response must be searched for error codes. The Produce and Fetch handlers clear it."""
    omits_successes = False
    """Whether items have succeeded that the response does not list, as in an incremental fetch."""
    fault_profile: "FaultProfile | None" = None
    """Set only while the pipeline has a fault injector, as is `size_bytes`."""
    size_bytes = 0
    _denials: frozenset[str] = frozenset()

    def __init__(self, operations: KafkaOperations, api_key: int, connection: str) -> None:
        self._operations = operations
        self.operation = operations.by_key.get(api_key) or operations.unknown
        self.is_long_poll = api_key in operations.long_poll_keys
        self.connection = connection
        self.started_s = operations.pipeline.now_s()

    @property
    def claims_internal(self) -> bool:
        return self.client_id.startswith(INTERNAL_CLIENT)

    def describe(self, subject: object) -> None:
        """Records the topics, groups and transactional IDs that a request message names."""
        self.add_names(_find_names(subject))

    def add_names(self, names: Iterator[str | bytes | None]) -> None:
        """Records resources. A `bytes` value is a topic ID, which is replaced by the topic's name if it is known."""
        for name in self._resolve(names):
            self.add_resource(name)

    def names_in(self, entry: object) -> Iterator[str]:
        """Yields the resources that one entry of a request or response names."""
        return self._resolve(_find_names(entry))

    def _resolve(self, names: Iterator[str | bytes | None]) -> Iterator[str]:
        for name in islice(names, NAMES_EXAMINED_MAX):
            if isinstance(name, str):
                yield name
            elif name is not None and name != NO_UUID:
                topic = self._operations.catalog.topic_by_id(name)
                yield urlsafe_b64encode(name).rstrip(b"=").decode() if topic is None else topic.name

    def deny_once(self, detail: str) -> None:
        """Records a denial, unless it repeats an earlier one, as it does for each partition of a fetch."""
        if detail not in self._denials:
            if len(self._denials) < DENIALS_REMEMBERED_MAX:
                self._denials |= {detail}
            self.deny(detail)

    def record_response(self, response: KafkaMessage, version: int) -> None:
        """Sets the outcome and the error from a response. It may run in a worker thread."""
        self.outcome, self.code, self.message = outcome_of_response(
            response, version, omits_successes=self.omits_successes
        )
        if self.denial and self.outcome == OK:
            self.outcome = DENIED  # Some old versions of a response have no error code.


def _find_names(value: object) -> Iterator[str | bytes | None]:
    if isinstance(value, KafkaMessage):
        for field in resource_fields(type(value)):
            yield from _find_names(getattr(value, field))
    elif isinstance(value, list):
        for entry in value:
            yield from _find_names(entry)
    else:
        yield value if isinstance(value, str | bytes) else None


@cache
def resource_fields(kind: type[KafkaMessage]) -> list[str]:
    """Returns the fields of a message that can name resources."""
    return [field for field in kind.__struct_fields__ if field in _RESOURCE_FIELDS]
