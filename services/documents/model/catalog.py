"""Changes to table definitions. `change_table` is deterministic, so that the catalog can evaluate it in `apply`."""

from hashlib import blake2b

from msgspec import Struct
from msgspec.structs import replace

from services.documents.model.errors import RequestError, invalid, invalid_parameter, not_found
from services.documents.model.keys import ID_BYTES
from services.documents.model.tables import NO_SETTINGS, Index, KeyAttribute, StoredSettings, Table, key_attributes

GLOBAL_INDEXES_MAX = 20
LOCAL_INDEXES_MAX = 5
INCLUDED_ATTRIBUTES_MAX = 100
TAGS_MAX = 50
ON_DEMAND_WITH_THROUGHPUT = (
    "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when BillingMode is PAY_PER_REQUEST"
)


class CreateTable(Struct, frozen=True):
    """A valid table definition that has no IDs yet. `new_table` completes it."""

    table: Table
    policy: str = ""


class ChangePolicy(Struct, frozen=True):
    """A PutResourcePolicy request or, if `policy` is empty, a DeleteResourcePolicy request."""

    table: Table
    policy: str
    expected_revision: str | None


class ChangeTable(Struct, frozen=True, omit_defaults=True):
    """A request that changes a table's definition, settings or tags. `action` is the operation's name."""

    action: str
    name: str
    billing_mode: str = ""
    throughput: tuple[int, int] | None = None
    stream_enabled: bool | None = None
    stream_view: str | None = None
    create_index: Index | None = None
    delete_index: str | None = None
    index_throughput: dict[str, tuple[int, int]] = {}
    deletion_protection: bool | None = None
    table_class: str | None = None
    ttl: tuple[str, bool] | None = None
    tags: dict[str, str | None] = {}
    """The tags to set. None removes a tag."""
    settings: StoredSettings = NO_SETTINGS
    index_settings: dict[str, StoredSettings] = {}


def policy_revision(policy: str) -> str:
    """Returns the revision ID of a resource policy. An empty policy has the ID that means "no policy" in requests."""
    if not policy:
        return "NO_POLICY"
    digest = blake2b(policy.encode(), digest_size=8).digest()
    return str(int.from_bytes(digest))


def _identifier(seed: bytes, name: str) -> bytes:
    # The first byte stays below 0xff, so that every key range has an upper bound.
    digest = blake2b(seed + name.encode(), digest_size=ID_BYTES).digest()
    return bytes((digest[0] % 0xFF,)) + digest[1:]


def new_table(request: CreateTable, seed: bytes, now_ms: int, stream_label: str) -> Table:
    """Returns the table with IDs that derive from the random `seed`."""
    table = request.table
    indexes = tuple(
        index if index.is_local else replace(index, id=_identifier(seed, index.name)) for index in table.indexes
    )
    label = stream_label if table.stream_view else None
    return replace(table, id=_identifier(seed, ""), indexes=indexes, created_ms=now_ms, stream_label=label)


def defined_attributes(table: Table) -> tuple[KeyAttribute, ...]:
    """Returns the key attributes of the table and of all its indexes."""
    return tuple(dict.fromkeys(key for index in (None, *table.indexes) for key in key_attributes(table, index)))


def check_table(table: Table) -> None:
    """Rejects a definition whose indexes or tags exceed a limit or contradict each other."""
    names = [index.name for index in table.indexes]
    for index in table.indexes:
        if names.count(index.name) > 1:
            raise invalid_parameter(f"Duplicate index name: {index.name}")
        if not index.is_local and table.throughput is None and index.throughput is not None:
            raise invalid_parameter(
                f"ProvisionedThroughput should not be specified for index: {index.name} "
                "when BillingMode is PAY_PER_REQUEST"
            )
    for kind, is_local, limit in (("Local", True, LOCAL_INDEXES_MAX), ("Global", False, GLOBAL_INDEXES_MAX)):
        count = sum(1 for index in table.indexes if index.is_local == is_local)
        if count > limit:
            raise invalid_parameter(f"{kind}SecondaryIndex count exceeds the per-table limit of {limit}")
    if sum(len(index.included) for index in table.indexes) > INCLUDED_ATTRIBUTES_MAX:
        raise invalid_parameter(
            f"Number of projected attributes in all indexes exceeds limit of {INCLUDED_ATTRIBUTES_MAX}"
        )
    attributes = defined_attributes(table)
    if len({key.name for key in attributes}) != len(attributes):
        raise invalid_parameter("The type of an existing key attribute cannot be changed")
    if len(table.tags) > TAGS_MAX:
        raise invalid_parameter(f"A table can have at most {TAGS_MAX} tags")


def _change_billing(table: Table, change: ChangeTable) -> Table:
    if change.billing_mode == "PAY_PER_REQUEST":
        indexes = tuple(replace(index, throughput=None) for index in table.indexes)
        return replace(table, throughput=None, indexes=indexes)
    if change.throughput is None:
        if change.billing_mode and table.throughput is None:
            raise invalid_parameter("ProvisionedThroughput must be specified when BillingMode is PROVISIONED")
        return table
    if table.throughput is None and not change.billing_mode:
        raise invalid_parameter(ON_DEMAND_WITH_THROUGHPUT)
    changes_indexes = change.create_index or change.delete_index or change.index_throughput
    if change.throughput == table.throughput and not changes_indexes:
        raise invalid(
            "The provisioned throughput for the table will not change. The requested value equals the current value."
        )
    return replace(table, throughput=change.throughput)


def _change_indexes(table: Table, change: ChangeTable, seed: bytes) -> Table:
    indexes = {index.name: index for index in table.indexes}
    named_indexes = list(change.index_throughput)
    if change.delete_index:
        named_indexes.append(change.delete_index)
    for name in named_indexes:
        if name not in indexes or indexes[name].is_local:
            raise not_found(f"Index: {name} not found")
    if change.create_index and any(index.status != "ACTIVE" for index in table.indexes):
        message = "Subscriber limit exceeded: Only 1 online index can be created or deleted simultaneously per table"
        raise RequestError("LimitExceededException", message)
    for name, throughput in change.index_throughput.items():
        indexes[name] = replace(indexes[name], throughput=throughput)
    for name, settings in change.index_settings.items():
        if name in indexes:
            indexes[name] = replace(indexes[name], settings=indexes[name].settings.updated(settings))
    if change.delete_index:
        indexes[change.delete_index] = replace(indexes[change.delete_index], status="DELETING")
    if created := change.create_index:
        if created.name in indexes:
            raise invalid("Attempting to create an index which already exists")
        indexes[created.name] = replace(created, id=_identifier(seed, created.name), status="CREATING")
    return replace(table, indexes=tuple(indexes.values()))


def _change_ttl(table: Table, attribute: str, enabled: bool) -> Table:
    if table.ttl_attribute not in (None, attribute):
        raise invalid(
            f"TimeToLive is active on a different AttributeName: current AttributeName is {table.ttl_attribute}"
        )
    is_enabled_now = table.ttl_attribute is not None
    if enabled == is_enabled_now:
        raise invalid(f"TimeToLive is already {'enabled' if enabled else 'disabled'}")
    return replace(table, ttl_attribute=attribute if enabled else None)


def change_table(table: Table, change: ChangeTable, seed: bytes, stream_label: str) -> Table | RequestError:
    """Returns the changed definition, or the error that rejects the change.

    A new index has the status CREATING and a deleted index has the status DELETING. The service completes both.
    """
    try:
        table = _change_billing(table, change)
        table = _change_indexes(table, change, seed)
        if change.ttl is not None:
            table = _change_ttl(table, *change.ttl)
        if change.stream_enabled is not None:
            has_stream = table.stream_view is not None
            if change.stream_enabled == has_stream:
                state = "already has an enabled stream" if change.stream_enabled else "has no stream to disable"
                raise invalid(f"Table {state}: TableName: {table.plain_name}")
            label = stream_label if change.stream_enabled else table.stream_label
            table = replace(table, stream_view=change.stream_view, stream_label=label)
        if change.deletion_protection is not None:
            table = replace(table, deletion_protection=change.deletion_protection)
        merged_tags = {**table.tags, **change.tags}
        tags = {key: value for key, value in merged_tags.items() if value is not None}
        table = replace(table, tags=tags, table_class=change.table_class or table.table_class)
        table = replace(table, settings=table.settings.updated(change.settings))
        check_table(table)
    except RequestError as error:
        return error
    return table
