"""Cluster-wide metadata: users, access keys, drives and secrets. It is stored in the first shard."""

from typing import TypeVar

from msgspec.msgpack import Decoder
from msgspec.structs import replace

from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata import keys
from services.objects.metadata.interface import Command, Query, ShardState, encode
from services.objects.records import AccessKey, Drive, DriveState, User

RecordT = TypeVar("RecordT")

_USERS = b"u"
_ACCESS_KEYS = b"k"
DRIVES = b"d"
_SECRETS = b"s"
_user = Decoder(User)
_access_key = Decoder(AccessKey)
_drive = Decoder(Drive)


def _read_all_records(state: ShardState, kind: bytes, decoder: Decoder[RecordT]) -> list[RecordT]:
    """Reads all records of a kind. They are few enough to fit in one response."""
    begin = keys.cluster_record_key(kind)
    return [decoder.decode(data) for _, data in state.scan(begin, begin + keys.ABOVE_UTF8_BYTE)]


class PutUser(Command[None], kw_only=True, tag="PutUser"):
    """Creates or updates a user."""

    user: User

    def apply(self, state: ShardState) -> None:
        state.put(keys.cluster_record_key(_USERS, self.user.id), encode(self.user))


class DeleteUser(Command[None], kw_only=True, tag="DeleteUser"):
    """Deletes a user, who remains the owner of any resources. Raises S3Error: InvalidArgument for an unknown user."""

    id: str

    def apply(self, state: ShardState) -> None:
        key = keys.cluster_record_key(_USERS, self.id)
        if state.get(key) is None:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, f"User {self.id} does not exist.")
        state.delete(key)


class PutAccessKey(Command[None], kw_only=True, tag="PutAccessKey"):
    """Stores an access key. Raises S3Error: InvalidArgument for a user that does not exist."""

    key: AccessKey

    def apply(self, state: ShardState) -> None:
        if state.get(keys.cluster_record_key(_USERS, self.key.user)) is None:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, f"User {self.key.user} does not exist.")
        state.put(keys.cluster_record_key(_ACCESS_KEYS, self.key.id), encode(self.key))


class DeleteAccessKey(Command[None], kw_only=True, tag="DeleteAccessKey"):
    """Deletes an access key. Raises S3Error: InvalidArgument for one that does not exist."""

    id: str

    def apply(self, state: ShardState) -> None:
        key = keys.cluster_record_key(_ACCESS_KEYS, self.id)
        if state.get(key) is None:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, f"Access key {self.id} does not exist.")
        state.delete(key)


class GetAccessKey(Query[tuple[AccessKey, User] | None], kw_only=True, tag="GetAccessKey"):
    """Finds an access key and its user. Every request needs this, so it is usually a local, non-linearizable read."""

    id: str

    def answer(self, state: ShardState) -> tuple[AccessKey, User] | None:
        data = state.get(keys.cluster_record_key(_ACCESS_KEYS, self.id))
        if data is None:
            return None
        key = _access_key.decode(data)
        user = state.get(keys.cluster_record_key(_USERS, key.user))
        return None if user is None else (key, _user.decode(user))


class ListAccessKeys(Query[list[AccessKey]], tag="ListAccessKeys"):
    """Lists all access keys in ID order."""

    def answer(self, state: ShardState) -> list[AccessKey]:
        return _read_all_records(state, _ACCESS_KEYS, _access_key)


class ListUsers(Query[list[User]], tag="ListUsers"):
    """Lists all users in ID order."""

    def answer(self, state: ShardState) -> list[User]:
        return _read_all_records(state, _USERS, _user)


class RegisterDrive(Command[Drive], kw_only=True, tag="RegisterDrive"):
    """Registers a drive. A drive with a known `id` keeps its number; a new one gets the next number."""

    drive: Drive

    def apply(self, state: ShardState) -> Drive:
        drives = _read_all_records(state, DRIVES, _drive)
        registered = next((drive for drive in drives if drive.id == self.drive.id), None)
        if registered is None:
            last_number = max((drive.number for drive in drives), default=0)
            drive = replace(self.drive, number=last_number + 1)
        else:
            drive = replace(self.drive, number=registered.number, state=registered.state)
        state.put(_drive_key(drive.number), encode(drive))
        return drive


def _drive_key(number: int) -> bytes:
    return keys.cluster_record_key(DRIVES, f"{number:08}")


class SetDriveState(Command[None], kw_only=True, tag="SetDriveState"):
    """Changes a drive's state. Raises S3Error: InvalidArgument for a drive that does not exist."""

    number: int
    state: DriveState

    def apply(self, state: ShardState) -> None:
        data = state.get(_drive_key(self.number))
        if data is None:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, f"Drive {self.number} does not exist.")
        state.put(_drive_key(self.number), encode(replace(_drive.decode(data), state=self.state)))


class ListDrives(Query[list[Drive]], tag="ListDrives"):
    """Lists all drives in order of their numbers."""

    def answer(self, state: ShardState) -> list[Drive]:
        return _read_all_records(state, DRIVES, _drive)


class PutSecretIfAbsent(Command[bytes], kw_only=True, tag="KeepSecret"):
    """Permanently stores a named cluster secret unless one exists. Returns the stored secret."""

    name: str
    secret: bytes

    def apply(self, state: ShardState) -> bytes:
        key = keys.cluster_record_key(_SECRETS, self.name)
        stored = state.get(key)
        if stored is None:
            state.put(key, self.secret)
        return self.secret if stored is None else stored


class GetSecret(Query[bytes | None], kw_only=True, tag="GetSecret"):
    """Reads a named secret, or None if it does not exist."""

    name: str

    def answer(self, state: ShardState) -> bytes | None:
        return state.get(keys.cluster_record_key(_SECRETS, self.name))
