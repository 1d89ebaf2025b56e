"""Validates the requests of DynamoDB Streams."""

from msgspec import Struct
from msgspec.structs import replace

from services.documents.model.errors import invalid
from services.documents.requests.fields import Fields, Tables, table_name_of

_ITERATOR_TYPES = ("AFTER_SEQUENCE_NUMBER", "LATEST", "AT_SEQUENCE_NUMBER", "TRIM_HORIZON")


class StreamRequest(Struct, frozen=True):
    """A ListStreams, DescribeStream, GetShardIterator or GetRecords request. The service looks up the stream."""

    action: str
    table_name: str = ""
    label: str = ""
    limit: int = 100
    after: str = ""
    """The ExclusiveStartStreamArn or ExclusiveStartShardId."""
    shard: str = ""
    iterator_type: str = ""
    sequence: int | None = None
    iterator: str = ""
    children_of: str = ""
    """The shard ID in a ShardFilter."""


def stream_request(action: str, fields: Fields, _: Tables) -> StreamRequest:
    """Validates a request of the DynamoDB Streams API."""
    limit_max = 1000 if action == "GetRecords" else 100
    request = StreamRequest(action, limit=fields.get("Limit", int, 1, limit_max) or limit_max)
    if action == "GetRecords":
        request = replace(request, iterator=fields.get("ShardIterator", str, 1, 2048, required=True))
    elif action == "ListStreams":
        after = fields.get("ExclusiveStartStreamArn", str, 37, 1024) or ""
        request = replace(request, table_name=fields.name("TableName"), after=after)
    else:
        arn = fields.get("StreamArn", str, 37, 1024, required=True)
        fields.check()
        name, separator, label = table_name_of(arn).partition("/stream/")
        if not separator:
            raise invalid("Invalid StreamArn")
        request = replace(
            request, table_name=name, label=label, after=fields.get("ExclusiveStartShardId", str, 28, 65) or ""
        )
    if action == "DescribeStream" and (shard_filter := fields.child("ShardFilter")) is not None:
        shard_filter.choice("Type", ("CHILD_SHARDS",), required=True)
        request = replace(request, children_of=shard_filter.get("ShardId", str, 28, 65, required=True))
    if action == "GetShardIterator":
        shard = fields.get("ShardId", str, 28, 65, required=True)
        kind = fields.choice("ShardIteratorType", _ITERATOR_TYPES, required=True)
        sequence = fields.get("SequenceNumber", str, 21, 40) or ""
        fields.check()
        if kind.endswith("SEQUENCE_NUMBER") != bool(sequence) or sequence.strip("0123456789"):
            raise invalid("A numeric SequenceNumber is required for, and only for, AT_ and AFTER_SEQUENCE_NUMBER")
        request = replace(request, shard=shard, iterator_type=kind, sequence=int(sequence) if sequence else None)
    fields.check()
    return request
