"""Finds, adds and removes the versions of a key.

The current version has its own record. If the latest version is a delete marker, that record is absent: the marker is
stored with the noncurrent versions, and a pointer record identifies it. `key` is always UTF-8.
"""

from msgspec.msgpack import Decoder
from msgspec.structs import force_setattr, replace

from runtime import Randomness
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata import keys
from services.objects.metadata.interface import ShardState, WriteCondition, encode
from services.objects.records import NULL_VERSION, Blob, BlobIndexEntry, Bucket, InlineData, Parts, Version, Versioning

decode_version = Decoder(Version).decode
_PARTS = Decoder(Parts)
VERSIONS = b"v"
BYTES = b"b"
MARKERS_AND_UPLOADS = b"o"
"""Per-bucket counter names: versions, bytes, and the delete markers and uploads that block deletion."""
SEQUENCE_OFFSET = "sequence-offset"
"""The name of the bucket setting that is added to a log index to form the sequence number of a version."""
_LOG_INDEX_BITS = 40
_OFFSET_BITS = 23


def random_sequence_offset(random: Randomness) -> bytes:
    """Returns an offset that leaves the log index unchanged, because a sequence number must be unique in its shard."""
    return keys.encode_sortable_number(random.integer(1, 1 << _OFFSET_BITS) << _LOG_INDEX_BITS)


def new_sequence(state: ShardState, bucket: Bucket) -> int:
    """Returns the sequence number of the version that the current command creates."""
    return state.sequence + int.from_bytes(bucket.settings.get(SEQUENCE_OFFSET, b""), "big")


def get_current(state: ShardState, bucket: Bucket, key: bytes) -> Version | None:
    """Returns the current version, or None if there is none or it is a delete marker."""
    data = state.get(keys.current_version_key(bucket.number, key))
    return None if data is None else decode_version(data)


def get_latest(state: ShardState, bucket: Bucket, key: bytes) -> Version | None:
    """Returns an object's current version or delete marker, or None if it has neither."""
    found = find(state, bucket, key, None)
    if found is None:
        return None
    _, version = found
    return version


def find(state: ShardState, bucket: Bucket, key: bytes, version_id: int | None) -> tuple[bytes, Version] | None:
    """Returns (engine key, version) for `version_id`, or the latest if it is None. Returns None if not found."""
    current_key = keys.current_version_key(bucket.number, key)
    data = state.get(current_key)
    if data is not None:
        version = decode_version(data)
        if version_id is None or version.id == version_id:
            return current_key, version
    if bucket.versioning is Versioning.NEVER:
        return None
    if version_id is None:
        pointer = state.get(keys.latest_delete_marker_key(bucket.number, key))
    elif version_id == NULL_VERSION:
        pointer = state.get(keys.null_version_key(bucket.number, key))
    else:
        # Any other version ID is the version's sequence number.
        pointer = keys.encode_sortable_number(version_id) if 0 < version_id <= keys.SEQUENCE_MAX else None
    if pointer is None:
        return None
    noncurrent_key = keys.noncurrent_version_key(bucket.number, key, int.from_bytes(pointer, "big"))
    data = state.get(noncurrent_key)
    if data is None:
        return None
    version = decode_version(data)
    if version_id is not None and version.id != version_id:
        return None
    return noncurrent_key, version


def find_by_sequence(state: ShardState, bucket: Bucket, key: bytes, sequence: int) -> Version:
    """Returns the version with this sequence number, as created by an upload. Raises S3Error: NoSuchUpload."""
    current = get_current(state, bucket, key)
    if current is not None and current.sequence == sequence:
        return current
    data = state.get(keys.noncurrent_version_key(bucket.number, key, sequence))
    if data is None:
        raise S3Error(ErrorCode.NO_SUCH_UPLOAD)
    return decode_version(data)


def load_content(state: ShardState, version: Version) -> Version:
    """Loads a version's separately stored inline data or part list into `version`, in place, and returns it."""
    content = version.content
    if type(content) is InlineData or type(content) is Parts:
        data = state.get(keys.content(version.sequence))
        if data is not None:
            loaded = InlineData(data) if type(content) is InlineData else _PARTS.decode(data)
            force_setattr(version, "content", loaded)
    return version


def check_condition(condition: WriteCondition, version: Version | None) -> None:
    """Evaluates a precondition against a version. Raises S3Error: PreconditionFailed, NoSuchKey."""
    if version is None:
        if condition.matches or condition.size >= 0 or condition.modified_ms >= 0:
            raise S3Error(ErrorCode.NO_SUCH_KEY)
        return
    if condition.matches and condition.matches not in ("*", version.etag):
        raise S3Error(ErrorCode.PRECONDITION_FAILED, Condition="If-Match")
    if condition.differs and condition.differs in ("*", version.etag):
        raise S3Error(ErrorCode.PRECONDITION_FAILED, Condition="If-None-Match")
    if condition.size >= 0 and condition.size != version.size:
        raise S3Error(ErrorCode.PRECONDITION_FAILED)
    # Modification times are compared in whole seconds.
    if condition.modified_ms >= 0 and condition.modified_ms // 1000 != version.modified_ms // 1000:
        raise S3Error(ErrorCode.PRECONDITION_FAILED)


def add_version(state: ShardState, bucket: Bucket, key: bytes, version: Version, before: Version | None) -> Version:
    """Adds a version or delete marker as the object's latest. `before` is the version that it supersedes."""
    number = bucket.number
    versioning = bucket.versioning
    sequence = new_sequence(state, bucket)
    version_id = sequence if versioning is Versioning.ENABLED else NULL_VERSION
    current_key = keys.current_version_key(number, key)
    if before is not None:
        if before.id == version_id:
            # Both are null versions, so the new one overwrites the old one.
            _release_version(state, bucket, before, version.modified_ms)
        else:
            state.put(keys.noncurrent_version_key(number, key, before.sequence), encode(before))
            if before.id == NULL_VERSION:
                state.put(keys.null_version_key(number, key), keys.encode_sortable_number(before.sequence))
    if versioning is Versioning.SUSPENDED and (before is None or before.id != NULL_VERSION):
        _remove_noncurrent_null_version(state, bucket, key, version.modified_ms)
    content = version.content
    # Inline data and part lists have their own record, which `load_content` reads.
    if type(content) is InlineData and content.data:
        state.put(keys.content(sequence), content.data)
        content = InlineData(b"")
    elif type(content) is Parts:
        state.put(keys.content(sequence), encode(content))
        content = Parts(content.upload, (), ())
    elif type(content) is Blob:
        index_blob(state, content, bucket, keys.noncurrent_version_key(number, key, sequence))
    version = replace(version, id=version_id, sequence=sequence, content=content)
    if content is not None:
        state.put(current_key, encode(version))
        if before is None and versioning is not Versioning.NEVER:
            state.delete(keys.latest_delete_marker_key(number, key))
        state.add(keys.counter(number, VERSIONS), 1)
        state.add(keys.counter(number, BYTES), version.size)
        return version
    # A delete marker is stored with the noncurrent versions.
    state.put(keys.noncurrent_version_key(number, key, sequence), encode(version))
    state.put(keys.latest_delete_marker_key(number, key), keys.encode_sortable_number(sequence))
    state.add(keys.counter(number, MARKERS_AND_UPLOADS), 1)
    if before is not None:
        state.delete(current_key)
    if version_id == NULL_VERSION:
        state.put(keys.null_version_key(number, key), keys.encode_sortable_number(sequence))
    return version


def _remove_noncurrent_null_version(state: ShardState, bucket: Bucket, key: bytes, now_ms: int) -> None:
    pointer_key = keys.null_version_key(bucket.number, key)
    sequence = state.get(pointer_key)
    if sequence is None:
        return
    noncurrent_key = keys.noncurrent_version_key(bucket.number, key, int.from_bytes(sequence, "big"))
    data = state.get(noncurrent_key)
    if data is not None:
        _release_version(state, bucket, decode_version(data), now_ms)
        state.delete(noncurrent_key)
    state.delete(pointer_key)


def remove(state: ShardState, bucket: Bucket, key: bytes, place: bytes, version: Version, now_ms: int) -> None:
    """Permanently deletes the version or delete marker at engine key `place`. An older one may become current."""
    number = bucket.number
    current_key = keys.current_version_key(bucket.number, key)
    marker_pointer_key = keys.latest_delete_marker_key(number, key)
    is_current = place == current_key
    is_latest = is_current or state.get(marker_pointer_key) == keys.encode_sortable_number(version.sequence)
    new_latest = _next_older_version(state, bucket, key, version.sequence) if is_latest else None
    state.delete(place)
    if not is_current and version.id == NULL_VERSION:
        state.delete(keys.null_version_key(number, key))
    if new_latest is not None and new_latest.content is None:
        # The new latest version is a delete marker, so it stays with the noncurrent versions.
        state.put(marker_pointer_key, keys.encode_sortable_number(new_latest.sequence))
    elif is_latest and not is_current:
        state.delete(marker_pointer_key)
    if new_latest is not None and new_latest.content is not None:
        state.put(current_key, encode(new_latest))
        state.delete(keys.noncurrent_version_key(number, key, new_latest.sequence))
        if new_latest.id == NULL_VERSION:
            state.delete(keys.null_version_key(number, key))
    _release_version(state, bucket, version, now_ms)


def _next_older_version(state: ShardState, bucket: Bucket, key: bytes, sequence: int) -> Version | None:
    """Returns the key's newest version older than `sequence`, or None. It never scans newer tombstones."""
    if bucket.versioning is Versioning.NEVER:
        return None
    begin = keys.noncurrent_version_key(bucket.number, key, sequence) + b"\0"
    # Nine such bytes sort after every inverted sequence number, which has eight.
    end = keys.noncurrent_version_key(bucket.number, key) + keys.ABOVE_UTF8_BYTE * 9
    return next((decode_version(data) for _, data in state.scan(begin, end)), None)


def _release_version(state: ShardState, bucket: Bucket, version: Version, now_ms: int) -> None:
    """Subtracts a removed object version from its bucket's usage counters and releases its content."""
    content = version.content
    if content is None:
        state.add(keys.counter(bucket.number, MARKERS_AND_UPLOADS), -1)
        return
    state.add(keys.counter(bucket.number, VERSIONS), -1)
    state.add(keys.counter(bucket.number, BYTES), -version.size)
    if isinstance(content, Blob):
        mark_garbage(state, content, now_ms)
        return
    state.delete(keys.content(version.sequence))
    if isinstance(content, Parts):
        mark_garbage(state, content, now_ms)
        state.delete(keys.upload(content.upload))


def index_blob(state: ShardState, blob: Blob, bucket: Bucket, place: bytes) -> None:
    """Adds a blob to the blob index. `place` is the key of the owning part or version, in its noncurrent form."""
    state.put(keys.blob(blob.id), encode(BlobIndexEntry(blob, bucket.name, place)))


def replace_content(state: ShardState, place: bytes, content: Blob) -> bool:
    """Replaces the blob of the version with noncurrent metadata key `place`. Returns False if it is absent."""
    key, sequence = keys.split_noncurrent_key(place)
    bucket_number = int.from_bytes(place[1 : keys.KEY_OFFSET], "big")
    current_key = keys.current_version_key(bucket_number, key)
    for engine_key in (current_key, place):
        data = state.get(engine_key)
        version = None if data is None else decode_version(data)
        if version is not None and version.sequence == keys.decode_inverted_sequence(sequence):
            state.put(engine_key, encode(replace(version, content=content)))
            return True
    return False


def mark_garbage(state: ShardState, content: Blob | Parts, now_ms: int) -> None:
    """Marks a blob, or all parts of an upload, for garbage collection."""
    identity = content.id if isinstance(content, Blob) else content.upload
    state.put(keys.garbage(now_ms, identity), encode(content))
    if isinstance(content, Blob):
        state.put(keys.blob(content.id), encode(BlobIndexEntry(content)))


def mark_moved_fragments_garbage(state: ShardState, old: Blob, new: Blob, now_ms: int) -> None:
    """Marks the fragments on a blob's former drives for garbage collection."""
    former_drives = tuple(drive for drive in old.drives if drive not in new.drives)
    garbage = replace(old, drives=former_drives)
    state.put(keys.garbage(now_ms, old.id + keys.FORMER_DRIVES_SUFFIX), encode(garbage))


def check_version_deletable(version: Version, now_ms: int, *, bypasses_governance: bool) -> None:
    """Raises S3Error (AccessDenied) if a legal hold or a retention period protects the object version."""
    retention = version.retention
    is_retained = retention is not None and retention.until_ms > now_ms
    is_bypassed = retention is not None and retention.mode == "GOVERNANCE" and bypasses_governance
    if version.legal_hold or (is_retained and not is_bypassed):
        raise S3Error(ErrorCode.ACCESS_DENIED, "The object is locked.")
