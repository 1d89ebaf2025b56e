"""Table and index definitions, and the storage keys and index entries that they give to items.

table entry         table ID, hash, partition key, sort key
local index entry   table ID, hash, partition key, index sort key, sort key
global index entry  index ID, hash, index partition keys, index sort keys, partition key, sort key

Each local index has its own `keyspace`, so that a scan of it reads one key range.
"""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import asdict, replace

from cluster.aws.regions import plain_name
from cluster.spec import AWS_REGION
from services.documents.model.errors import invalid, invalid_parameter
from services.documents.model.items import Image, encode_item
from services.documents.model.keys import encode_component, partition_prefix
from services.documents.model.values import Item, Value, type_of, value_size

PARTITION_KEY_BYTES_MAX = 2048
SORT_KEY_BYTES_MAX = 1024
KEY_MISMATCH = "The provided key element does not match the schema"


class KeyAttribute(Struct, frozen=True, array_like=True):
    """The name and the scalar type of a key attribute."""

    name: str
    type: str


class StoredSettings(Struct, frozen=True, omit_defaults=True):
    """The settings of a table or global index that are reported, but have no effect.

    No command may depend on them, because a member that has run release 0.4 can lack them.
    """

    kms_key: str | None = None
    """The ID, alias or ARN of the encryption key. Empty if encryption with a KMS key was disabled."""
    recovery_days: int | None = None
    """The period of point-in-time recovery, or 0 if it was disabled."""
    read_units_max: int | None = None
    write_units_max: int | None = None
    """The limits of on-demand throughput. -1 removes a limit."""
    warm_read_units: int | None = None
    warm_write_units: int | None = None
    on_demand_since_ms: int | None = None
    """The time of the last change to on-demand billing. A provisioned table has it only if it was once on-demand."""

    def updated(self, change: "StoredSettings") -> "StoredSettings":
        """Returns these settings with those of `change` that are not None."""
        given = {name: value for name, value in asdict(change).items() if value is not None}
        return replace(self, **given) if given else self


NO_SETTINGS = StoredSettings()
"""The default. Definitions accompany every write, and only this instance is omitted from their encoding."""


class Index(Struct, frozen=True, omit_defaults=True):
    """A secondary index. The ID is 8 random bytes for a global index and a one-byte ordinal for a local index."""

    name: str
    id: bytes
    is_local: bool
    partition: tuple[KeyAttribute, ...]
    sort: tuple[KeyAttribute, ...]
    projection: str = "ALL"
    included: tuple[str, ...] = ()
    throughput: tuple[int, int] | None = None
    status: str = "ACTIVE"
    settings: StoredSettings = NO_SETTINGS


class Table(Struct, frozen=True, omit_defaults=True):
    """A table definition. `throughput` holds the read and write units, or None for on-demand billing."""

    name: str
    """The stored name, which may include the region. See `cluster.aws.regions`."""
    id: bytes
    partition: tuple[KeyAttribute, ...]
    sort: tuple[KeyAttribute, ...]
    indexes: tuple[Index, ...] = ()
    throughput: tuple[int, int] | None = None
    created_ms: int = 0
    status: str = "ACTIVE"
    stream_view: str | None = None
    stream_label: str | None = None
    ttl_attribute: str | None = None
    tags: dict[str, str] = {}
    deletion_protection: bool = False
    table_class: str | None = None
    version: int = 0
    """The number of changes to the definition. A shard never replaces a definition with an older one."""
    region: str = AWS_REGION
    """The region in which the table was created."""
    settings: StoredSettings = NO_SETTINGS

    @property
    def plain_name(self) -> str:
        """The name that DynamoDB's clients and grants use."""
        return plain_name(self.name)

    def index(self, name: str) -> Index | None:
        return next((index for index in self.indexes if index.name == name), None)


def region_of(tables: Mapping[str, Table], name: str) -> str | None:
    """Returns the region of the table with a stored name, or None."""
    table = tables.get(name)
    return None if table is None else table.region


def key_attributes(table: Table, index: Index | None = None) -> tuple[KeyAttribute, ...]:
    """Returns the attributes that identify an entry of the table or of the index."""
    primary_key = table.partition + table.sort
    return primary_key if index is None else tuple(dict.fromkeys(primary_key + index.partition + index.sort))


def key_of(table: Table, item: Item, index: Index | None = None) -> Item:
    """Returns the key attributes of an item or an index entry."""
    return {key.name: item[key.name] for key in key_attributes(table, index)}


def _encode(attributes: tuple[KeyAttribute, ...], item: Item) -> bytes:
    return b"".join([encode_component(item[key.name]) for key in attributes])


def entry_prefix(table: Table, index: Index | None, item: Item) -> bytes:
    """Returns the common prefix of the entries that have the item's partition key in the table or index."""
    if index is not None and not index.is_local:
        return partition_prefix(index.id, _encode(index.partition, item))
    return partition_prefix(table.id, _encode(table.partition, item))


def keyspace(index: Index | None) -> bytes:
    """Returns the prefix under which a shard stores the entries of the table or index."""
    return b"l" + index.id if index is not None and index.is_local else b"i"


def storage_key(table: Table, item: Item, index: Index | None = None) -> bytes:
    """Returns the key of the item's entry in the table or index. The item's key attributes must be valid."""
    prefix = entry_prefix(table, index, item)
    if index is None:
        return prefix + _encode(table.sort, item)
    primary_key_rest = table.sort if index.is_local else table.partition + table.sort
    return prefix + _encode(index.sort + primary_key_rest, item)


def checked_key(table: Table, item: Item) -> bytes | None:
    """Returns the item's storage key, or None if `check_key` or `check_item` must examine its key attributes."""
    key = b""
    for attribute in table.partition + table.sort:
        value = item.get(attribute.name)
        if value is None or not value.get(attribute.type):
            return None
        component = encode_component(value)
        if len(component) > SORT_KEY_BYTES_MAX:
            return None
        is_partition_key = not key  # A table has one partition attribute, which comes first.
        key = partition_prefix(table.id, component) if is_partition_key else key + component
    return key


def check_key_value(key: KeyAttribute, value: Value, *, is_partition: bool) -> None:
    """Rejects a key value of the right type that is empty or too large."""
    if key.type == "N":
        return
    size = value_size(value)
    if size == 0:
        raise invalid(
            "One or more parameter values are not valid. The AttributeValue for a key attribute cannot contain an "
            f"empty {'string' if key.type == 'S' else 'binary'} value. Key: {key.name}"
        )
    if is_partition and size > PARTITION_KEY_BYTES_MAX:
        raise invalid_parameter("Size of hashkey has exceeded the maximum size limit of2048 bytes")
    if not is_partition and size > SORT_KEY_BYTES_MAX:
        raise invalid_parameter("Aggregated size of all range keys has exceeded the size limit of 1024 bytes")


def check_key(table: Table, key: Item, index: Index | None = None) -> None:
    """Rejects a key that does not consist of exactly the key attributes."""
    attributes = key_attributes(table, index)
    if len(key) != len(attributes):
        raise invalid(KEY_MISMATCH)
    for attribute in attributes:
        if attribute.type not in key.get(attribute.name, ()):
            raise invalid(KEY_MISMATCH)
        is_partition = attribute in table.partition or (index is not None and attribute in index.partition)
        check_key_value(attribute, key[attribute.name], is_partition=is_partition)


def check_item(table: Table, item: Item) -> None:
    """Rejects an item that lacks a key attribute or has an invalid table or index key."""
    for key in key_attributes(table):
        value = item.get(key.name)
        if value is None:
            raise invalid_parameter(f"Missing the key {key.name} in the item")
        if key.type not in value:
            raise invalid_parameter(f"Type mismatch for key {key.name} expected: {key.type} actual: {type_of(value)}")
        check_key_value(key, value, is_partition=key in table.partition)
    check_index_keys(table, item)


def check_index_keys(table: Table, item: Item) -> None:
    """Rejects attributes that are invalid as the keys of an index."""
    for index in table.indexes:
        for key in index.partition + index.sort:
            value = item.get(key.name)
            if value is None:
                continue
            if key.type not in value:
                raise invalid_parameter(
                    f"Type mismatch for Index Key {key.name} Expected: {key.type} Actual: {type_of(value)} "
                    f"IndexName: {index.name}"
                )
            check_key_value(key, value, is_partition=key in index.partition)


def projected_names(table: Table, index: Index) -> set[str] | None:
    """Returns the attributes that the index stores, or None if it stores all of them."""
    if index.projection == "ALL":
        return None
    return {key.name for key in key_attributes(table, index)}.union(index.included)


def index_entry(table: Table, index: Index, image: Image | None) -> tuple[bytes, bytes] | None:
    """Returns the key and the stored form of the item's index entry, or None if the index omits the item.

    An item that is older than the index can have an invalid index key. The index omits it, as DynamoDB does.
    """
    if image is None:
        return None
    item = image.attributes
    for keys, limit in ((index.partition, PARTITION_KEY_BYTES_MAX), (index.sort, SORT_KEY_BYTES_MAX)):
        for key in keys:
            value = item.get(key.name)
            if value is None or key.type not in value:
                return None
            if not 0 < value_size(value) <= limit:
                return None
    names = projected_names(table, index)
    entry = image.stored if names is None else encode_item({name: item[name] for name in names if name in item})
    return storage_key(table, item, index), entry


def index_changes(table: Table, index: Index, old: Image | None, new: Image | None) -> list[tuple[bytes, bytes | None]]:
    """Returns the index entries to write when an item changes. None as the value deletes the entry."""
    before = index_entry(table, index, old)
    after = index_entry(table, index, new)
    changes: list[tuple[bytes, bytes | None]] = []
    if before is not None:
        old_key, _ = before
        new_key, _ = after or (None, None)
        if new_key != old_key:
            changes.append((old_key, None))
    if after is not None and after != before:
        changes.append(after)
    return changes
