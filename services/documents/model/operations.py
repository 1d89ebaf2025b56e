"""The validated operations on items, and the responses that they give for the stored items that the service reads.

Responses can contain `msgspec.Raw`, so they must be encoded with `msgspec.json`.
"""

from collections.abc import Sequence
from typing import Any

from msgspec import Raw, Struct
from msgspec.json import encode

from services.documents.expressions.evaluation import (
    constant_bytes,
    evaluation_cost_us,
    matches,
    project,
    select_columns,
)
from services.documents.expressions.program import Path, Program
from services.documents.model.capacity import TableUsage, consumed_capacity, read_units, scan_units_min, write_usage
from services.documents.model.items import decode_item, raw_item, stored_size, with_attributes
from services.documents.model.keys import ROUTING_BYTES
from services.documents.model.tables import Index, Table, key_of, storage_key
from services.documents.model.values import Item
from services.documents.model.writes import Write, returned_attributes

PAGE_BYTES_MAX = 1024 * 1024
PAGE_STORED_BYTES_MAX = 8 * 1024 * 1024
"""The limit on the stored forms in a page, which can be many times larger than the items' sizes."""
PAGE_WORK_US_MAX = 5_000_000
"""The estimated work after which a page ends, so that an expensive filter responds before the client's timeout."""
BATCH_RESPONSE_BYTES_MAX = 16 * 1024 * 1024
TRANSACTION_BYTES_MAX = 4 * 1024 * 1024
READ_US = 3
"""The estimated time to read one entry of a range."""
Response = dict[str, Any]
Images = tuple[bytes | None, bytes | None]
"""The stored item before and after a write."""
KeyRange = tuple[bytes, bytes]
"""The first key of a range, and the key that follows the range. It is empty unless the first key is lower."""


class GetItem(Struct, frozen=True):
    """A read of the item at a storage key."""

    table: Table
    key: bytes
    key_attributes: Item
    projection: tuple[Path, ...] = ()
    consistent: bool = False
    capacity: str = "NONE"
    returns_columns: bool = False
    """Whether the projection is PartiQL's, which flattens nested attributes."""
    arn: str = ""
    """The table's ARN, if the request used it instead of the name."""

    @property
    def requested_name(self) -> str:
        return self.arn or self.table.plain_name

    def select(self, stored: bytes | None) -> bytes | None:
        """Returns the stored form of the attributes that the read asks for."""
        if stored is None or not self.projection:
            return stored
        select = select_columns if self.returns_columns else project
        return with_attributes(stored, select(decode_item(stored), self.projection))

    def usage(self, stored: bytes | None) -> TableUsage:
        units = read_units(stored_size(stored), consistent=self.consistent)
        return TableUsage(self.requested_name, self.table, {None: units})

    def response(self, stored: bytes | None) -> Response:
        selected = self.select(stored)
        response: Response = {} if selected is None else {"Item": raw_item(selected)}
        if self.capacity != "NONE":
            response["ConsumedCapacity"] = consumed_capacity(self.capacity, [self.usage(stored)])[0]
        return response


class WriteItem(Struct, frozen=True):
    """A PutItem, UpdateItem or DeleteItem request, or one action of a batch or a transaction."""

    table: Table
    write: Write
    capacity: str = "NONE"
    collection_metrics: bool = False
    arn: str = ""
    """The table's ARN, if the request used it instead of the name."""

    @property
    def requested_name(self) -> str:
        return self.arn or self.table.plain_name

    def usage(self, old: bytes | None, new: bytes | None) -> TableUsage:
        return TableUsage(self.requested_name, self.table, write_usage(self.table, old, new))

    def read_usage(self) -> TableUsage:
        """Returns the units of a read of the request's item, which has only the key unless the write is a put."""
        units = read_units(stored_size(self.write.item), consistent=True)
        return TableUsage(self.requested_name, self.table, {None: units})

    def metrics(self) -> Response | None:
        """Returns the item collection metrics. The size range is nominal because collections are not measured."""
        if not any(index.is_local for index in self.table.indexes):
            return None
        name = self.table.partition[0].name
        return {"ItemCollectionKey": {name: decode_item(self.write.item)[name]}, "SizeEstimateRangeGB": [0.0, 1.0]}

    def batch_entry(self) -> Response:
        """Returns a put or a deletion as an entry of BatchWriteItem."""
        item = decode_item(self.write.item)
        return {"PutRequest": {"Item": item}} if self.write.kind == "put" else {"DeleteRequest": {"Key": item}}

    def response(self, old: bytes | None, new: bytes | None) -> Response:
        response: Response = {}
        if (attributes := returned_attributes(self.write, old, new)) is not None:
            response["Attributes"] = attributes
        if self.capacity != "NONE":
            response["ConsumedCapacity"] = consumed_capacity(self.capacity, [self.usage(old, new)])[0]
        if self.collection_metrics and (metrics := self.metrics()):
            response["ItemCollectionMetrics"] = metrics
        return response


def response_bytes(stored: bytes | None) -> int:
    """Returns the bytes that an item counts toward BATCH_RESPONSE_BYTES_MAX."""
    # The stored form counts too, because it can be many times larger than the item's size.
    return max(stored_size(stored), len(stored or b"") // 2)


class BatchGet(Struct, frozen=True):
    """A BatchGetItem request. `parameters` holds each table's request, for the keys that stay unprocessed."""

    gets: tuple[GetItem, ...]
    parameters: dict[str, dict[str, Any]]
    capacity: str = "NONE"

    def response(self, items: Sequence[bytes | None]) -> Response:
        """Returns the response for the results of `select` for the first keys. The other keys are unprocessed."""
        items_by_table: dict[str, list[Any]] = {get.requested_name: [] for get in self.gets}
        unprocessed: Response = {}
        usages = []
        for get, stored in zip(self.gets, items, strict=False):
            usages.append(get.usage(stored))
            if stored is not None:
                items_by_table[get.requested_name].append(raw_item(stored))
        for get in self.gets[len(items) :]:
            name = get.requested_name
            if name not in unprocessed:
                unprocessed[name] = {**self.parameters[name], "Keys": []}
            unprocessed[name]["Keys"].append(get.key_attributes)
        response: Response = {"Responses": items_by_table, "UnprocessedKeys": unprocessed}
        if self.capacity != "NONE":
            response["ConsumedCapacity"] = consumed_capacity(self.capacity, usages)
        return response


class TransactGet(Struct, frozen=True):
    """A TransactGetItems request."""

    gets: tuple[GetItem, ...]
    capacity: str = "NONE"

    def response(self, items: Sequence[bytes | None]) -> Response:
        """Returns the response for the results of `select`."""
        pairs = list(zip(self.gets, items, strict=True))
        response: Response = {"Responses": [{} if item is None else {"Item": raw_item(item)} for item in items]}
        if self.capacity != "NONE":
            usages = [get.usage(item) for get, item in pairs]
            response["ConsumedCapacity"] = consumed_capacity(self.capacity, usages, "Read")
        return response


class WriteItems(Struct, frozen=True):
    """A BatchWriteItem request or, if `atomic` is set, a transaction. All writes have different keys."""

    writes: tuple[WriteItem, ...]
    atomic: bool
    capacity: str = "NONE"
    collection_metrics: bool = False
    token: str | None = None
    fingerprint: bytes = b""
    """A digest of the request, which detects the reuse of a token for a different request."""
    has_statements: bool = False
    """Whether the request is an ExecuteTransaction, whose response has an empty list of results."""

    def response(self, images: Sequence[Images] = ()) -> Response:
        """Returns the response after all writes succeeded. Only consumed capacity needs `images`.

        A transaction without images is a repeated request, which consumes read capacity.
        """
        response: Response = {} if self.atomic else {"UnprocessedItems": {}}
        if self.has_statements:
            response["Responses"] = []
        if self.capacity != "NONE":
            response["ConsumedCapacity"] = self._consumed_capacity(images)
        if self.collection_metrics:
            for write in self.writes:
                if metrics := write.metrics():
                    metrics_by_table = response.setdefault("ItemCollectionMetrics", {})
                    metrics_by_table.setdefault(write.requested_name, []).append(metrics)
        return response

    def _consumed_capacity(self, images: Sequence[Images]) -> list[Response]:
        if self.atomic and not images:
            return consumed_capacity(self.capacity, map(WriteItem.read_usage, self.writes), "Read")
        if not images:
            images = [(None, None)] * len(self.writes)
        usages = [write.usage(old, new) for write, (old, new) in zip(self.writes, images, strict=True)]
        return consumed_capacity(self.capacity, usages, "Write" if self.atomic else "")


class RangeRead(Struct, frozen=True):
    """A Query, Scan or SELECT. It reads disjoint ranges in turn. Unless it is a scan, each is in one partition."""

    table: Table
    index: Index | None
    ranges: tuple[KeyRange, ...]
    is_scan: bool = False
    reverse: bool = False
    consistent: bool = False
    limit: int | None = None
    filter: Program = ()
    projection: tuple[Path, ...] = ()
    count_only: bool = False
    fetches_items: bool = False
    """Whether the read needs attributes that the local index lacks, so that `Page.add` needs the table's items."""
    capacity: str = "NONE"
    columns: tuple[Path, ...] = ()
    """PartiQL's projection, which takes the place of `projection`."""
    arn: str = ""
    """The table's ARN, if the request used it instead of the name."""


class Page:
    """Collects one page of a `RangeRead`. Items are decoded only for a filter or a projection."""

    def __init__(self, read: RangeRead) -> None:
        self._read = read
        self._items: list[Any] = []
        self._count = self._scanned = self._size = self._stored_bytes = 0
        self._last: bytes | None = None
        """The entry at which the page became full, or None if it is not full."""
        self._paths = read.columns or read.projection
        self._select = select_columns if read.columns else project
        self._steps = len(read.filter) + sum(map(len, self._paths))
        """The number of evaluation steps per entry. It is 0 if entries need no decoding."""
        self._constant_bytes = constant_bytes(read.filter) if read.filter else 0
        self._work_us = 0
        self.is_full = False

    def add(self, stored: bytes) -> int:
        """Adds the next entry of the range to a page that is not full. Returns the estimated work in microseconds."""
        read = self._read
        self._scanned += 1
        self._size += stored_size(stored)
        self._stored_bytes += len(stored)
        item = {}
        cost_us = READ_US
        if self._steps:
            item = decode_item(stored)
            cost_us += evaluation_cost_us(self._steps, len(stored) + self._constant_bytes)
        self._work_us += cost_us
        if not read.filter or matches(read.filter, item):
            self._count += 1
            if not read.count_only:
                returned = Raw(encode(self._select(item, self._paths))) if self._paths else raw_item(stored)
                self._items.append(returned)
        is_large = self._size >= PAGE_BYTES_MAX or self._stored_bytes >= PAGE_STORED_BYTES_MAX
        if self._scanned == read.limit or is_large or self._work_us >= PAGE_WORK_US_MAX:
            self._last = stored
            self.is_full = True
        return cost_us

    def _units(self) -> float:
        read = self._read
        units = read_units(self._size, consistent=read.consistent)
        if not read.is_scan:
            return units
        ((start, end),) = read.ranges
        if self._last is None:
            # The scan has reached the end of its range, so it has visited the routing key just before `end`.
            end_number = int.from_bytes(end.ljust(ROUTING_BYTES, b"\0"))
            last = (end_number - 1).to_bytes(ROUTING_BYTES)
        else:
            last = storage_key(read.table, decode_item(self._last), read.index)
        return max(units, scan_units_min(read.table, start, last, consistent=read.consistent))

    def response(self) -> Response:
        read = self._read
        response: Response = {"Count": self._count, "ScannedCount": self._scanned}
        if not read.count_only:
            response["Items"] = self._items
        if self._last is not None:
            response["LastEvaluatedKey"] = key_of(read.table, decode_item(self._last), read.index)
        if read.capacity != "NONE":
            name = None if read.index is None else read.index.name
            usage = TableUsage(read.arn or read.table.plain_name, read.table, {name: self._units()})
            response["ConsumedCapacity"] = consumed_capacity(read.capacity, [usage])[0]
        return response
