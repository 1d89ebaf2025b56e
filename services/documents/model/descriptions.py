"""The JSON descriptions of tables, indexes and stream records."""

from collections.abc import Mapping
from typing import Any

from cluster.aws.sts import ACCOUNT_ID
from services.documents.model.catalog import defined_attributes
from services.documents.model.items import decode_item, raw_item, stored_size
from services.documents.model.tables import Index, Table, key_of
from services.documents.model.values import item_size

Description = dict[str, Any]
ON_DEMAND_WARM_UNITS = (12_000, 4_000)
"""The read and write units per second for which DynamoDB prepares a new on-demand table."""


def table_arn(table: Table) -> str:
    """Returns the table's ARN. A stream's ARN appends `/stream/` and its label."""
    return f"arn:aws:dynamodb:{table.region}:{ACCOUNT_ID}:table/{table.plain_name}"


def describe_key_schema(schema: Table | Index) -> list[Description]:
    """Returns the `KeySchema` member."""
    parts = (("HASH", schema.partition), ("RANGE", schema.sort))
    return [{"AttributeName": key.name, "KeyType": kind} for kind, keys in parts for key in keys]


def _throughput(units: tuple[int, int] | None) -> Description:
    read, write = units or (0, 0)
    return {"NumberOfDecreasesToday": 0, "ReadCapacityUnits": read, "WriteCapacityUnits": write}


def _describe_capacity(owner: Table | Index, *, is_on_demand: bool) -> Description:
    """Returns the members that describe the throughput of a table or global index."""
    settings = owner.settings
    read, write = owner.throughput or ON_DEMAND_WARM_UNITS
    description: Description = {
        "ProvisionedThroughput": _throughput(owner.throughput),
        "WarmThroughput": {
            "ReadUnitsPerSecond": settings.warm_read_units or read,
            "WriteUnitsPerSecond": settings.warm_write_units or write,
            "Status": owner.status,
        },
    }
    if is_on_demand and (settings.read_units_max or settings.write_units_max):
        description["OnDemandThroughput"] = {
            "MaxReadRequestUnits": settings.read_units_max or -1,
            "MaxWriteRequestUnits": settings.write_units_max or -1,
        }
    return description


def _describe_encryption(key: str, region: str) -> Description:
    resource = key if key.startswith("alias/") else f"key/{key}"
    arn = key if key.startswith("arn:") else f"arn:aws:kms:{region}:{ACCOUNT_ID}:{resource}"
    return {"Status": "ENABLED", "SSEType": "KMS", "KMSMasterKeyArn": arn}


def _describe_index(table: Table, index: Index, count: int, size: int) -> Description:
    description: Description = {
        "IndexName": index.name,
        "IndexArn": f"{table_arn(table)}/index/{index.name}",
        "KeySchema": describe_key_schema(index),
        "Projection": {"ProjectionType": index.projection},
        "ItemCount": count,
        "IndexSizeBytes": size,
    }
    if index.included:
        description["Projection"]["NonKeyAttributes"] = list(index.included)
    if not index.is_local:
        description.update(_describe_capacity(index, is_on_demand=table.throughput is None), IndexStatus=index.status)
    if index.status == "CREATING":
        description["Backfilling"] = True
    return description


def describe_table(table: Table, sizes: Mapping[str | None, tuple[int, int]]) -> Description:
    """Returns a `TableDescription`. `sizes` has the item count and bytes by index name (None for the table)."""
    count, size = sizes.get(None, (0, 0))
    arn = table_arn(table)
    digits = table.id.hex() * 2
    settings = table.settings
    description: Description = {
        "TableName": table.plain_name,
        "TableArn": arn,
        "TableId": "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:])),
        "TableStatus": table.status,
        "CreationDateTime": table.created_ms / 1000,
        "AttributeDefinitions": [
            {"AttributeName": key.name, "AttributeType": key.type} for key in defined_attributes(table)
        ],
        "KeySchema": describe_key_schema(table),
        **_describe_capacity(table, is_on_demand=table.throughput is None),
        "ItemCount": count,
        "TableSizeBytes": size,
        "DeletionProtectionEnabled": table.deletion_protection,
    }
    if table.throughput is None or settings.on_demand_since_ms:
        description["BillingModeSummary"] = {
            "BillingMode": "PAY_PER_REQUEST" if table.throughput is None else "PROVISIONED",
            "LastUpdateToPayPerRequestDateTime": (settings.on_demand_since_ms or table.created_ms) / 1000,
        }
    if settings.kms_key:
        description["SSEDescription"] = _describe_encryption(settings.kms_key, table.region)
    if table.table_class:
        description["TableClassSummary"] = {"TableClass": table.table_class}
    if table.stream_view:
        description["StreamSpecification"] = {"StreamEnabled": True, "StreamViewType": table.stream_view}
    if table.stream_label:
        description.update(LatestStreamLabel=table.stream_label, LatestStreamArn=f"{arn}/stream/{table.stream_label}")
    for index in table.indexes:
        group = description.setdefault("LocalSecondaryIndexes" if index.is_local else "GlobalSecondaryIndexes", [])
        group.append(_describe_index(table, index, *sizes.get(index.name, (0, 0))))
    return description


def describe_ttl(table: Table) -> Description:
    """Returns a `TimeToLiveDescription`."""
    if table.ttl_attribute is None:
        return {"TimeToLiveStatus": "DISABLED"}
    return {"TimeToLiveStatus": "ENABLED", "AttributeName": table.ttl_attribute}


def describe_backups(table: Table) -> Description:
    """Returns a `ContinuousBackupsDescription`. It names no restorable times, because nothing can be restored."""
    days = table.settings.recovery_days
    recovery: Description = {"PointInTimeRecoveryStatus": "ENABLED" if days else "DISABLED"}
    if days:
        recovery["RecoveryPeriodInDays"] = days
    return {"ContinuousBackupsStatus": "ENABLED", "PointInTimeRecoveryDescription": recovery}


def describe_change(
    table: Table, view: str, images: tuple[bytes | None, bytes | None], sequence: str, time_ms: int
) -> Description:
    """Returns the stream record of a change, given the stored item before and after it."""
    old, new = images
    stored = new or old
    assert stored is not None
    keys = key_of(table, decode_item(stored))
    change: Description = {
        "ApproximateCreationDateTime": time_ms // 1000,
        "Keys": keys,
        "SequenceNumber": sequence,
        "SizeBytes": item_size(keys),
        "StreamViewType": view,
    }
    for member, marker, image in (("OldImage", "OLD", old), ("NewImage", "NEW", new)):
        if image is not None and marker in view:
            change[member] = raw_item(image)
            change["SizeBytes"] += stored_size(image)
    if old is None:
        event_name = "INSERT"
    elif new is None:
        event_name = "REMOVE"
    else:
        event_name = "MODIFY"
    return {
        "eventID": table.id.hex() + sequence,
        "eventName": event_name,
        "eventVersion": "1.1",
        "eventSource": "aws:dynamodb",
        "awsRegion": table.region,
        "dynamodb": change,
    }
