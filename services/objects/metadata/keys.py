r"""The key layout of a shard's storage engine.

    b NAME                      a bucket
    o BUCKET KEY                the current version of a key, unless it is a delete marker
    v BUCKET KEY' ~SEQUENCE     noncurrent versions, newest first, and delete markers
    m BUCKET KEY                the sequence of the key's latest version, if that is a delete marker
    n BUCKET KEY                the sequence of the null version, if it is stored under `v`
    d SEQUENCE                  version content that is too large for the records that listings read
    u BUCKET KEY' UPLOAD        an incomplete multipart upload
    i UPLOAD                    the upload's index entry, kept while a completed object uses its parts
    p UPLOAD NUMBER             a part
    g TIME ID                   garbage
    r BLOB                      a blob on drives, and the record that references it
    l BLOB                      a blob reported to have missing fragments
    w                           progress of the scan that compares metadata and drives
    q BACKLOG                   the summary of the undelivered events of one notification target
    e BACKLOG SEQUENCE          an undelivered event
    c BUCKET WHAT               counters
    s KIND ID                   cluster-wide records
    0xff ...                    the applied position of the state

BUCKET, SEQUENCE and TIME are 8 bytes big-endian. A bucket's current versions are thus contiguous and in key order, and
a listing never scans overwritten or hidden versions. KEY' is a terminated key, used when a suffix follows, so that "a"
with any suffix sorts before "a\\0" and "ab".
"""

ABOVE_UTF8_BYTE = b"\xff"
"""A byte greater than any byte in UTF-8."""
_ZERO = b"\0"
_ESCAPED_ZERO = b"\0\xff"
_END = b"\0\x01"
SEQUENCE_MAX = (1 << 64) - 1
SEQUENCE_BYTES = 8
KEY_OFFSET = 9
"""The offset of the object key in an engine key, after the record type byte and the bucket number."""


def encode_sortable_number(number: int) -> bytes:
    """Encodes a number in 8 bytes, so that keys sort numerically."""
    return number.to_bytes(8, "big")


def bucket(name: str) -> bytes:
    """Returns the key of a bucket's record."""
    return b"b" + name.encode()


def current_version_key(number: int, key: bytes) -> bytes:
    """Returns the metadata key of the current version of object `key` in the bucket with this `number`."""
    return b"o" + number.to_bytes(8, "big") + key


def escape_and_terminate_key(key: bytes) -> bytes:
    """Appends a terminator to an object key, so that more fields can follow it in an engine key."""
    return key.replace(_ZERO, _ESCAPED_ZERO) + _END


def decode_terminated_key(escaped: bytes) -> bytes:
    """Decodes an object key by removing its terminator and unescaping its zero bytes."""
    return escaped[: -len(_END)].replace(_ESCAPED_ZERO, _ZERO)


def invert_sequence(sequence: int) -> bytes:
    """Encodes the complement of a version's sequence number, so that newer versions sort first."""
    return (SEQUENCE_MAX - sequence).to_bytes(8, "big")


def decode_inverted_sequence(place: bytes) -> int:
    """Decodes a version's sequence number from its complemented encoding, which sorts newest first."""
    return SEQUENCE_MAX - int.from_bytes(place, "big")


def noncurrent_version_key(number: int, key: bytes, sequence: int | None = None) -> bytes:
    """Returns the key of a noncurrent version or, without `sequence`, the prefix of all of them."""
    begin = b"v" + number.to_bytes(8, "big") + escape_and_terminate_key(key)
    return begin if sequence is None else begin + invert_sequence(sequence)


def split_noncurrent_key(engine_key: bytes) -> tuple[bytes, bytes]:
    """Splits the key of a noncurrent object version into the object key and the inverted sequence number."""
    return decode_terminated_key(engine_key[KEY_OFFSET:-SEQUENCE_BYTES]), engine_key[-SEQUENCE_BYTES:]


def object_key_of(place: bytes) -> str:
    """Extracts the object key from the metadata key `place` of a noncurrent version. Returns "" for a part."""
    return split_noncurrent_key(place)[0].decode() if place.startswith(b"v") else ""


def upload_id_of(place: bytes) -> bytes:
    """Extracts the upload ID from the metadata key `place` of a part. Returns b"" for an object version."""
    return place[1:-2] if place.startswith(b"p") else b""


def latest_delete_marker_key(number: int, key: bytes) -> bytes:
    """Returns the key that points to an object's current delete marker."""
    return b"m" + number.to_bytes(8, "big") + key


def null_version_key(number: int, key: bytes) -> bytes:
    """Returns the key that points to an object's noncurrent null version."""
    return b"n" + number.to_bytes(8, "big") + key


def content(sequence: int) -> bytes:
    """Returns the storage key for the content of an object version that is stored outside the version's record."""
    return b"d" + sequence.to_bytes(8, "big")


def incomplete_upload_key(number: int, key: bytes, upload: bytes = b"") -> bytes:
    """Returns the key of an incomplete upload or, without `upload`, the prefix of the object's uploads."""
    return b"u" + number.to_bytes(8, "big") + escape_and_terminate_key(key) + upload


def upload(upload_id: bytes) -> bytes:
    """Returns the metadata key of a multipart upload's index entry."""
    return b"i" + upload_id


def part(upload_id: bytes, number: int = 0) -> bytes:
    """Returns the metadata key of one part of a multipart upload."""
    return b"p" + upload_id + number.to_bytes(2, "big")


def garbage(since_ms: int, identity: bytes = b"") -> bytes:
    """Returns the key of a garbage record for data that is unreferenced since `since_ms`."""
    return b"g" + since_ms.to_bytes(8, "big") + identity


FORMER_DRIVES_SUFFIX = b"left"
"""The garbage key suffix that marks the fragments that a live blob left on its former drives."""


def blob(blob_id: bytes) -> bytes:
    """Returns the key of a blob's index record."""
    return b"r" + blob_id


def repair_report_key(blob_id: bytes) -> bytes:
    """Returns the key that marks a blob as having missing fragments."""
    return b"l" + blob_id


GARBAGE_ID_OFFSET = 9
"""The byte offset of the blob or upload ID within the key of a garbage record."""


def counter(number: int, what: bytes) -> bytes:
    """Returns the metadata key of the counter `what` of the bucket with this number."""
    return b"c" + number.to_bytes(8, "big") + what


def cluster_record_key(kind: bytes, identity: str = "") -> bytes:
    """Returns the key of a cluster-wide record, or the key prefix of its `kind` if `identity` is empty."""
    return b"s" + kind + identity.encode()


def backlog(backlog_id: bytes) -> bytes:
    """Returns the key of the summary of a notification target's undelivered events."""
    return b"q" + backlog_id


def event(backlog_id: bytes, sequence: int) -> bytes:
    """Returns the key of an undelivered event."""
    return b"e" + backlog_id + sequence.to_bytes(8, "big")


SCAN_PROGRESS = b"w"
