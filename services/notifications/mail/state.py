"""The replicated state of the inbox, and the commands that change it.

| key | value |
|---|---|
| `e` ID | the `Entry` of a message, which is also kept in memory |
| `s` ID | its `Summary` |
| `t` ID | its search text |
| `c` UPLOAD NUMBER | a chunk of its content |
| `u` UPLOAD | the number of chunks of an unfinished upload |
| `r` KIND `/` NAME | the `Resource` and the texts of an SES template or identity |
| `x` | the number of evicted messages |

Invariant: every chunk belongs to exactly one entry or unfinished upload, and an entry has all of its chunks.
"""

from msgspec import Struct

from cluster.replica import Command, CommandRefused
from cluster.replica.record_format import decode_record, encode_record
from cluster.replica.record_state import RecordEngine, RecordState

ENTRY = b"e"
SUMMARY = b"s"
TEXT = b"t"
CHUNK = b"c"
UPLOAD = b"u"
_UPLOADS_END = b"v"
"""The first key after those with the prefix UPLOAD. An upload's ID is binary, so it can start with 0xff."""
RESOURCE = b"r"
EVICTED = b"x"
MESSAGES_PER_COMMAND_MAX = 500


class Address(Struct, frozen=True, rename="pascal"):
    """A mailbox with its display name."""

    name: str
    address: str


class Summary(Struct, frozen=True):
    """The envelope and the header fields of a message that lists and searches use."""

    sender: str
    """The envelope's reverse path."""
    user: str
    created_ms: int
    message_id: str
    """The Message-ID header, without angle brackets."""
    subject: str
    addresses: dict[str, list[Address]]
    """The addresses by lowercase header name. `bcc` includes the envelope recipients that no header names."""
    snippet: str
    attachments: int
    inline: int

    @property
    def recipients(self) -> list[str]:
        """The distinct addresses in `to`, `cc` and `bcc`, which include the envelope's recipients."""
        mailboxes = self.addresses["to"] + self.addresses["cc"] + self.addresses["bcc"]
        return list(dict.fromkeys(mailbox.address for mailbox in mailboxes if mailbox.address))


class Entry(Struct, gc=False):
    """The location and the flags of a message."""

    sequence: int
    """The log index at which the message was added."""
    upload: bytes
    chunks: int
    size: int
    tags: tuple[str, ...]
    is_read: bool = False


class Resource(Struct, frozen=True, gc=False):
    """The part of an SES template or identity that is also kept in memory."""

    created_ms: int
    size: int


def chunk_key(upload: bytes, number: int) -> bytes:
    """Returns the key of a chunk."""
    return CHUNK + upload + number.to_bytes(2)


class InboxState(RecordState):
    """All messages, unfinished uploads and SES resources."""

    def __init__(self, engine: RecordEngine) -> None:
        super().__init__(engine)
        stored = {}
        for key, value in self.scan(ENTRY, ENTRY + b"\xff"):
            stored[key.removeprefix(ENTRY).decode()] = decode_record(value, Entry)
        oldest_first = sorted(stored, key=lambda mail_id: stored[mail_id].sequence)
        self.entries = {mail_id: stored[mail_id] for mail_id in oldest_first}
        """The entries by ID, oldest first."""
        self.size = sum(entry.size for entry in self.entries.values())
        self.uploads: dict[bytes, int] = {}
        """The number of chunks of each unfinished upload."""
        for key, value in self.scan(UPLOAD, _UPLOADS_END):
            self.uploads[key.removeprefix(UPLOAD)] = decode_record(value, int)
        self.resources: dict[bytes, Resource] = {}
        """The SES resources by their keys."""
        for key, value in self.scan(RESOURCE, RESOURCE + b"\xff"):
            resource, _ = decode_record(value, tuple[Resource, list[str]])
            self.resources[key] = resource
        self.resource_bytes = sum(resource.size for resource in self.resources.values())

    def summary(self, mail_id: str) -> Summary:
        return decode_record(self.get(SUMMARY + mail_id.encode()), Summary)

    def search_text(self, mail_id: str) -> str:
        return decode_record(self.get(TEXT + mail_id.encode()), str)

    def exceeds(self, messages_max: int, bytes_max: int) -> bool:
        return len(self.entries) > messages_max or self.size > bytes_max

    def put_chunk(self, upload: bytes, number: int, data: bytes) -> None:
        if self.uploads.get(upload, 0) != number:
            raise CommandRefused("UploadAborted", "storing the message took too long")
        self.put(chunk_key(upload, number), data)

    def delete_chunks(self, upload: bytes, count: int) -> None:
        for number in range(count):
            self.delete(chunk_key(upload, number))

    def end_upload(self, upload: bytes) -> int:
        """Deletes the record of an upload, and returns its number of chunks."""
        if count := self.uploads.pop(upload, 0):
            self.delete(UPLOAD + upload)
        return count

    def remove(self, mail_id: str) -> None:
        if (entry := self.entries.pop(mail_id, None)) is not None:
            self.size -= entry.size
            self.delete_chunks(entry.upload, entry.chunks)
            for prefix in (ENTRY, SUMMARY, TEXT):
                self.delete(prefix + mail_id.encode())

    def evict(self, messages_max: int, bytes_max: int) -> None:
        for _ in range(MESSAGES_PER_COMMAND_MAX):
            if not self.exceeds(messages_max, bytes_max):
                return
            self.remove(next(iter(self.entries)))
            self.add(EVICTED, 1)


class PutChunk(Command[InboxState, None], tag="PutMailChunk"):
    """Appends a chunk to an upload. Chunk 0 starts the upload."""

    upload: bytes
    number: int
    data: bytes

    def apply(self, state: InboxState) -> None:
        state.put_chunk(self.upload, self.number, self.data)
        state.uploads[self.upload] = self.number + 1
        state.put(UPLOAD + self.upload, encode_record(self.number + 1))


class AddMessage(Command[InboxState, None], tag="AddMail"):
    """Stores the last chunk of an upload and makes the message visible, unless a message has the same ID."""

    mail_id: str
    upload: bytes
    number: int
    data: bytes
    size: int
    summary: Summary
    search_text: str
    tags: tuple[str, ...]
    messages_max: int
    bytes_max: int

    def apply(self, state: InboxState) -> None:
        if self.mail_id in state.entries:
            state.delete_chunks(self.upload, state.end_upload(self.upload))
            return
        state.put_chunk(self.upload, self.number, self.data)
        state.end_upload(self.upload)
        entry = Entry(state.sequence, self.upload, self.number + 1, self.size, self.tags)
        state.entries[self.mail_id] = entry
        state.size += self.size
        for prefix, value in ((ENTRY, entry), (SUMMARY, self.summary), (TEXT, self.search_text)):
            state.put(prefix + self.mail_id.encode(), encode_record(value))
        state.evict(self.messages_max, self.bytes_max)


class CleanUp(Command[InboxState, None], tag="CleanUpInbox"):
    """Aborts uploads, and evicts the oldest messages that exceed the limits."""

    uploads: list[bytes]
    messages_max: int
    bytes_max: int

    def apply(self, state: InboxState) -> None:
        for upload in self.uploads:
            state.delete_chunks(upload, state.end_upload(upload))
        state.evict(self.messages_max, self.bytes_max)


class DeleteMessages(Command[InboxState, None], tag="DeleteMail"):
    """Deletes messages. Unknown IDs are ignored."""

    mail_ids: list[str]

    def apply(self, state: InboxState) -> None:
        for mail_id in self.mail_ids:
            state.remove(mail_id)


class SetRead(Command[InboxState, None], tag="SetMailRead"):
    """Marks messages as read or unread. Unknown IDs are ignored."""

    mail_ids: list[str]
    is_read: bool

    def apply(self, state: InboxState) -> None:
        for mail_id in self.mail_ids:
            if (entry := state.entries.get(mail_id)) is not None:
                entry.is_read = self.is_read
                state.put(ENTRY + mail_id.encode(), encode_record(entry))
