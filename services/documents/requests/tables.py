"""Validates the requests for tables, tags, time to live and stored settings."""

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from cluster.aws.regions import plain_name
from services.documents.model.catalog import (
    ON_DEMAND_WITH_THROUGHPUT,
    ChangePolicy,
    ChangeTable,
    CreateTable,
    check_table,
    defined_attributes,
)
from services.documents.model.errors import RequestError, invalid, invalid_parameter, not_found
from services.documents.model.tables import NO_SETTINGS, Index, KeyAttribute, Table
from services.documents.requests.fields import Fields, Tables, table_name_of
from services.documents.requests.settings import index_settings, recovery_settings, resource_policy, table_settings

ELEMENTS_MAX = 200
"""The limit on the lists for which the API model has none."""
COMPOUND_KEY_ATTRIBUTES_MAX = 4
_VIEWS = ("NEW_IMAGE", "OLD_IMAGE", "NEW_AND_OLD_IMAGES", "KEYS_ONLY")
_BILLING_MODES = ("PROVISIONED", "PAY_PER_REQUEST")
_TABLE_CLASSES = ("STANDARD", "STANDARD_INFREQUENT_ACCESS")
_GLOBAL_TABLE_PARAMETERS = ("ReplicaUpdates", "GlobalTableWitnessUpdates", "GlobalTableSourceArn")
"""The parameters that create or change replicas. The other settings of global tables have no effect without them."""
_Schema = list[tuple[str, str]]
_Keys = tuple[KeyAttribute, ...]


class TableRequest(Struct, frozen=True):
    """A request whose only argument is an existing table, such as DescribeTable. `action` is the operation's name."""

    action: str
    table: Table


class ListTables(Struct, frozen=True):
    """A request for the table names that sort after `after`."""

    after: str
    limit: int

    def response(self, names: list[str]) -> dict[str, Any]:
        remaining = sorted(name for name in names if name > self.after)
        page = remaining[: self.limit]
        response: dict[str, Any] = {"TableNames": page}
        if len(remaining) > len(page):
            response["LastEvaluatedTableName"] = page[-1]
        return response


class ServiceRequest(Struct, frozen=True):
    """A DescribeLimits or DescribeEndpoints request."""

    action: str


def _reject_unsupported(fields: Fields, *names: str) -> None:
    for name in names:
        if fields.raw.get(name):
            raise invalid(f"The parameter {name} is not supported")


def _throughput(fields: Fields) -> tuple[int, int] | None:
    units = fields.child("ProvisionedThroughput")
    if units is None:
        return None
    read_units = units.get("ReadCapacityUnits", int, 1, required=True)
    write_units = units.get("WriteCapacityUnits", int, 1, required=True)
    return read_units, write_units


def _pairs(elements: list[Fields], member: str, choices: tuple[str, ...]) -> _Schema:
    """Returns the attribute name of each element, with the value of its `member`."""
    pairs = []
    for element in elements:
        name = element.get("AttributeName", str, 1, 255, required=True)
        pairs.append((name, element.choice(member, choices, required=True)))
    return pairs


def _schema(fields: Fields, length_max: int) -> _Schema:
    return _pairs(fields.children("KeySchema", 1, length_max, required=True), "KeyType", ("HASH", "RANGE"))


def _definitions(fields: Fields, *, required: bool) -> _Schema:
    elements = fields.children("AttributeDefinitions", None, ELEMENTS_MAX, required=required)
    return _pairs(elements, "AttributeType", ("B", "N", "S"))


def _keys(schema: _Schema, types: dict[str, str], count_max: int) -> tuple[_Keys, _Keys]:
    """Returns the partition key and the sort key."""
    names = [name for name, _ in schema]
    kinds = [kind for _, kind in schema]
    if kinds[0] != "HASH":
        raise invalid("Invalid KeySchema: The first KeySchemaElement is not a HASH key type")
    if count_max == 1 and kinds[1:] == ["HASH"]:
        raise invalid("Invalid KeySchema: The second KeySchemaElement is not a RANGE key type")
    if kinds != sorted(kinds) or max(kinds.count("HASH"), kinds.count("RANGE")) > count_max:
        raise invalid(
            f"Invalid KeySchema: Up to {count_max} HASH attributes must precede up to {count_max} RANGE attributes"
        )
    if types and len(names) > len(types):
        raise invalid("Invalid KeySchema: Some index key attribute have no definition")
    if any(name not in types for name in names):
        raise invalid_parameter(
            "Some index key attributes are not defined in AttributeDefinitions. "
            f"Keys: [{', '.join(names)}], AttributeDefinitions: [{', '.join(types)}]"
        )
    if len(set(names)) != len(names):
        raise invalid("Both the Hash Key and the Range Key element in the KeySchema have the same name")
    keys = tuple(KeyAttribute(name, types[name]) for name in names)
    partition_length = kinds.count("HASH")
    return keys[:partition_length], keys[partition_length:]


def _parse_index(fields: Fields, *, is_local: bool) -> tuple[Index, _Schema]:
    name = fields.name("IndexName", required=True)
    schema = _schema(fields, 2 if is_local else 2 * COMPOUND_KEY_ATTRIBUTES_MAX)
    projection = fields.child("Projection", required=True) or Fields({})
    kind = projection.choice("ProjectionType", ("ALL", "INCLUDE", "KEYS_ONLY"))
    included = tuple(projection.strings("NonKeyAttributes", 1, 20))
    index = Index(name, b"", is_local, (), (), kind, included)
    if not is_local:
        index = replace(index, throughput=_throughput(fields), settings=index_settings(fields))
    return index, schema


def _complete_index(index: Index, schema: _Schema, types: dict[str, str]) -> Index:
    partition, sort = _keys(schema, types, 1 if index.is_local else COMPOUND_KEY_ATTRIBUTES_MAX)
    if not index.projection:
        raise invalid_parameter("Unknown ProjectionType: null")
    if (index.projection == "INCLUDE") != bool(index.included):
        state = "specified" if index.included else "not specified"
        raise invalid_parameter(f"ProjectionType is {index.projection}, but NonKeyAttributes is {state}")
    if not all(0 < len(name) <= 255 for name in index.included):
        raise invalid_parameter("A name in NonKeyAttributes must have 1 to 255 characters")
    return replace(index, partition=partition, sort=sort)


def _stream(fields: Fields) -> tuple[bool | None, str | None]:
    stream = fields.child("StreamSpecification")
    if stream is None:
        return None, None
    enabled = stream.get("StreamEnabled", bool, required=True)
    view = stream.choice("StreamViewType", _VIEWS)
    fields.check()
    if enabled and not view:
        raise invalid_parameter("StreamViewType must be specified when StreamEnabled is true")
    return enabled, view if enabled else None


def _tags(fields: Fields, *, required: bool) -> dict[str, Any]:
    tags = fields.children("Tags", None, ELEMENTS_MAX, required=required)
    return {tag.get("Key", str, 1, 128, required=True): tag.get("Value", str, 0, 256, required=True) for tag in tags}


def _check_local_index(index: Index, partition: _Keys) -> None:
    if not index.sort:
        raise invalid_parameter(f"Index KeySchema does not have a range key for index: {index.name}")
    if index.partition != partition:
        raise invalid_parameter(
            f"Index KeySchema does not have the same leading hash key as table KeySchema for index: {index.name}. "
            f"index hash key: {index.partition[0].name}, table hash key: {partition[0].name}"
        )


def create_table(fields: Fields, _: Tables) -> CreateTable:
    """Validates CreateTable. The catalog checks that the name is free."""
    if fields.raw.get("TableName") is None:
        raise invalid("The parameter 'TableName' is required but was not present in the request")
    name = plain_name(fields.table_name(3))
    _reject_unsupported(fields, "VectorIndexes", *_GLOBAL_TABLE_PARAMETERS)
    policy = resource_policy(fields, "ResourcePolicy")
    definitions = _definitions(fields, required=True)
    schema = _schema(fields, 2)
    billing = fields.choice("BillingMode", _BILLING_MODES)
    throughput = _throughput(fields)
    local_fields = fields.children("LocalSecondaryIndexes", 1, ELEMENTS_MAX)
    parsed = [_parse_index(index_fields, is_local=True) for index_fields in local_fields]
    global_fields = fields.children("GlobalSecondaryIndexes", 1, ELEMENTS_MAX)
    parsed += [_parse_index(index_fields, is_local=False) for index_fields in global_fields]
    tags = _tags(fields, required=False)
    table_class = fields.choice("TableClass", _TABLE_CLASSES)
    _is_enabled, view = _stream(fields)
    settings = table_settings(fields)
    fields.check()
    if billing == "PAY_PER_REQUEST" and throughput is not None:
        raise invalid_parameter(ON_DEMAND_WITH_THROUGHPUT)
    if billing != "PAY_PER_REQUEST" and throughput is None:
        raise invalid_parameter(
            "ReadCapacityUnits and WriteCapacityUnits must both be specified when BillingMode is PROVISIONED"
        )
    types = dict(definitions)
    partition, sort = _keys(schema, types, 1)
    indexes = []
    for ordinal, (incomplete, index_schema) in enumerate(parsed):
        if incomplete.is_local and not sort:
            raise invalid_parameter(
                "Table KeySchema does not have a range key, which is required when specifying a LocalSecondaryIndex"
            )
        index = _complete_index(incomplete, index_schema, types)
        if index.is_local:
            _check_local_index(index, partition)
            index = replace(index, id=bytes((ordinal,)))
        indexes.append(index)
    protected = bool(fields.get("DeletionProtectionEnabled", bool))
    table = Table(
        name,
        b"",
        partition,
        sort,
        tuple(indexes),
        throughput,
        stream_view=view,
        tags=tags,
        deletion_protection=protected,
        table_class=table_class or None,
        settings=settings,
    )
    check_table(table)
    if len(types) != len(definitions):
        attributes = [attribute for attribute, _ in definitions]
        duplicate = next(attribute for attribute in attributes if attributes.count(attribute) > 1)
        raise invalid_parameter(f"Cannot have two attributes with the same name. Duplicate: {duplicate}")
    # DynamoDB Local ignores unused definitions if the table has indexes, and PynamoDB's tests rely on that.
    if not indexes and len(defined_attributes(table)) != len(definitions):
        raise invalid_parameter(
            "Number of attributes in KeySchema does not exactly match "
            "number of attributes defined in AttributeDefinitions"
        )
    return CreateTable(table, policy)


def _existing(tables: Tables, name: str, *, is_backup_request: bool = False) -> Table:
    table = tables(name)
    if table is None and is_backup_request:
        raise RequestError("TableNotFoundException", f"Table not found: {plain_name(name)}")
    if table is None:
        raise not_found(f"Table: {plain_name(name)} not found")
    return table


def update_table(fields: Fields, tables: Tables) -> ChangeTable:
    """Validates UpdateTable. `change_table` checks the change against the current definition."""
    name = fields.table_name(3)
    definitions = _definitions(fields, required=False)
    _reject_unsupported(fields, "VectorIndexUpdates", *_GLOBAL_TABLE_PARAMETERS)
    billing = fields.choice("BillingMode", _BILLING_MODES)
    throughput = _throughput(fields)
    created = []
    deleted = []
    updated = {}
    settings_by_index = {}
    for update in fields.children("GlobalSecondaryIndexUpdates", None, ELEMENTS_MAX):
        if creation := update.child("Create"):
            created.append(_parse_index(creation, is_local=False))
        if request := update.child("Delete"):
            if creation:
                raise invalid_parameter("Only one action is allowed in each GlobalSecondaryIndexUpdate")
            deleted.append(request.name("IndexName", required=True))
        if request := update.child("Update"):
            index_name = request.name("IndexName", required=True)
            if units := _throughput(request):
                updated[index_name] = units
            if (settings := index_settings(request)) != NO_SETTINGS:
                settings_by_index[index_name] = settings
    table_class = fields.choice("TableClass", _TABLE_CLASSES)
    protected = fields.get("DeletionProtectionEnabled", bool)
    enabled, view = _stream(fields)
    settings = table_settings(fields)
    fields.check()
    if billing == "PAY_PER_REQUEST" and throughput is not None:
        raise invalid_parameter(ON_DEMAND_WITH_THROUGHPUT)
    if len(created) + len(deleted) > 1:
        message = "Subscriber limit exceeded: Only 1 online index can be created or deleted simultaneously per table"
        raise RequestError("LimitExceededException", message)
    index = _complete_index(*created[0], dict(definitions)) if created else None
    change = ChangeTable(
        "UpdateTable",
        name,
        billing,
        throughput,
        enabled,
        view,
        index,
        next(iter(deleted), None),
        updated,
        protected,
        table_class or None,
        settings=settings,
        index_settings=settings_by_index,
    )
    if change == ChangeTable("UpdateTable", name):
        raise invalid(
            "At least one of ProvisionedThroughput, BillingMode, UpdateStreamEnabled, GlobalSecondaryIndexUpdates "
            "or SSESpecification or ReplicaUpdates is required"
        )
    table = _existing(tables, name)
    global_names = [existing.name for existing in table.indexes if not existing.is_local]
    for index_name in settings_by_index:
        if index_name not in global_names:
            raise not_found(f"Index: {index_name} not found")
    return replace(change, name=table.name)


def update_continuous_backups(fields: Fields, tables: Tables) -> ChangeTable:
    """Validates UpdateContinuousBackups."""
    name = fields.table_name(3)
    settings = recovery_settings(fields)
    fields.check()
    table = _existing(tables, name, is_backup_request=True)
    return ChangeTable("UpdateContinuousBackups", table.name, settings=settings)


def update_time_to_live(fields: Fields, tables: Tables) -> ChangeTable:
    """Validates UpdateTimeToLive."""
    name = fields.table_name(3)
    ttl = fields.child("TimeToLiveSpecification", required=True) or Fields({})
    setting = (ttl.get("AttributeName", str, 1, 255, required=True), ttl.get("Enabled", bool, required=True))
    fields.check()
    return ChangeTable("UpdateTimeToLive", _existing(tables, name).name, ttl=setting)


def table_request(action: str, fields: Fields, tables: Tables) -> TableRequest:
    """Validates DescribeTable, DeleteTable, DescribeTimeToLive or DescribeContinuousBackups."""
    table = _existing(tables, fields.table_name(3), is_backup_request=action == "DescribeContinuousBackups")
    if action == "DeleteTable" and table.deletion_protection:
        raise invalid(
            "Resource cannot be deleted as it is currently protected against deletion. "
            "Disable deletion protection first."
        )
    return TableRequest(action, table)


def list_tables(fields: Fields, _: Tables) -> ListTables:
    """Validates ListTables."""
    request = ListTables(fields.name("ExclusiveStartTableName"), fields.get("Limit", int, 1, 100) or 100)
    fields.check()
    return request


def _name_in_arn(arn: str) -> str:
    name = table_name_of(arn)
    if name == arn:
        raise invalid(f"Invalid TableArn: Invalid ResourceArn provided as input {arn}")
    return name


def policy_request(action: str, fields: Fields, tables: Tables) -> ChangePolicy | TableRequest:
    """Validates PutResourcePolicy, GetResourcePolicy or DeleteResourcePolicy."""
    arn = fields.get("ResourceArn", str, 1, 1283, required=True)
    revision = fields.get("ExpectedRevisionId", str, 1, 255)
    policy = resource_policy(fields, "Policy", required=True) if action == "PutResourcePolicy" else ""
    fields.check()
    name = _name_in_arn(arn)
    if "/" in name:
        raise invalid("Only tables can have a resource policy")
    table = _existing(tables, name)
    if action == "GetResourcePolicy":
        return TableRequest(action, table)
    return ChangePolicy(table, policy, revision)


def tag_request(action: str, fields: Fields, tables: Tables) -> ChangeTable | TableRequest:
    """Validates TagResource, UntagResource or ListTagsOfResource."""
    arn = fields.get("ResourceArn", str, 1, 1283, required=True)
    tags = _tags(fields, required=True) if action == "TagResource" else {}
    if action == "UntagResource":
        tags = dict.fromkeys(fields.strings("TagKeys", None, ELEMENTS_MAX, required=True))
    fields.check()
    name = _name_in_arn(arn)
    if "/index/" in name:
        raise invalid(f"Invalid ResourceArn: An index has no tags of its own: {arn}")
    if action != "ListTagsOfResource":
        return ChangeTable(action, _existing(tables, name).name, tags=tags)
    if (table := tables(name)) is None:
        raise RequestError("AccessDeniedException", f"Not authorized to perform dynamodb:{action} on resource: {arn}")
    return TableRequest(action, table)
