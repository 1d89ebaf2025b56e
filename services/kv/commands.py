"""The encoding of kv's commands in the replicated log.

A Command has one field, which holds a message from a client or from a background task. Setting that field would copy
the message, so its bytes are written directly after the field's tag and it is serialized only once.
"""

from google.protobuf.message import Message

from cluster.pb.orrery.kv.v1.command_pb2 import Command
from services.kv.mvcc.wire import KEY_VALUE_KEY, KEY_VALUE_VALUE, varint

_WIRE_TYPE_BYTES = 2
_PUT_VALUE = b"\x12"


def _field_tag(name: str) -> bytes:
    return varint(Command.DESCRIPTOR.fields_by_name[name].number << 3 | _WIRE_TYPE_BYTES)


PUT = _field_tag("put")
DELETE_RANGE = _field_tag("delete_range")
TXN = _field_tag("txn")
COMPACT = _field_tag("compact")
LEASE_GRANT = _field_tag("lease_grant")
LEASE_REVOKE = _field_tag("lease_revoke")
LEASE_EXPIRE = _field_tag("lease_expire")
LEASE_CHECKPOINT = _field_tag("lease_checkpoint")
LESSOR_EPOCH = _field_tag("lessor_epoch")
MEMBER_ATTRIBUTES = _field_tag("member_attributes")
MEMBER_CHANGE = _field_tag("member_change")
SKIP_REVISIONS = _field_tag("skip_revisions")


def encode(tag: bytes, message: Message) -> bytes:
    """Encodes `message` as a command. `tag` is the constant in this module that matches the message's type."""
    data = message.SerializeToString()
    return tag + varint(len(data)) + data


def parse_plain_put(command: bytes) -> tuple[bytes, bytes] | None:
    """Fast path for a put with only a key and a value: returns the key and the encoded value.

    The value has the form that `mvcc.wire.encode_value_fields` returns. Returns None for any other command or invalid
    bytes, which the protobuf parser then handles.
    """
    size = len(command)
    key_at = _field_prefix_bytes(size) + 2
    if key_at >= size or command[: key_at - 1] != PUT + varint(size - key_at + 2) + KEY_VALUE_KEY:
        return None
    key_bytes = command[key_at - 1]
    if key_bytes > 0x7F:
        if not 0 < command[key_at] < 0x80:
            return None
        key_bytes += command[key_at] - 1 << 7
        key_at += 1
    key_end = key_at + key_bytes
    if not key_bytes or key_end > size:
        return None
    key = command[key_at:key_end]
    if key_end == size:
        return key, b""
    value_at = key_end + _field_prefix_bytes(size - key_end)
    if value_at >= size or command[key_end:value_at] != _PUT_VALUE + varint(size - value_at):
        return None
    return key, KEY_VALUE_VALUE + command[key_end + 1 :]


def _field_prefix_bytes(size: int) -> int:
    """Returns the size of the tag and length prefix of a field whose total size is `size`."""
    # The tag takes one byte, and each byte of the length holds seven bits.
    if size < 2 + (1 << 7):
        return 2
    if size < 3 + (1 << 14):
        return 3
    if size < 4 + (1 << 21):
        return 4
    return 5
