"""The operations on the inbox that all protocols share. Any member serves them, and reads are linearizable."""

import asyncio
import hashlib
import re
from base64 import b64encode
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import suppress
from io import BytesIO

from cluster.replica import CommandRefused, Overloaded, ReplicaError
from cluster.replica.batching import split_batches
from cluster.replica.state import StateReplica
from runtime import Clock, Randomness
from runtime.pacing import CooperativeYielder
from services.notifications.mail.config import MESSAGE_BYTES_MAX, MailSection
from services.notifications.mail.mime import Mail
from services.notifications.mail.search import Candidate, Term
from services.notifications.mail.state import (
    MESSAGES_PER_COMMAND_MAX,
    AddMessage,
    CleanUp,
    DeleteMessages,
    InboxState,
    PutChunk,
    SetRead,
    Summary,
    chunk_key,
)

CHUNK_BYTES = 256 << 10
CLEAN_UP_INTERVAL_S = 30.0
"""The time without progress after which an upload is aborted. It exceeds the timeout of a proposal."""
NOTIFICATION_SENDER = "no-reply@sns.amazonaws.com"
SES_ID_BYTES = 16
"""The random bytes in the ID of an SES message. The IDs of all other messages are shorter."""

_UPLOAD_ID_BYTES = 12
_MAIL_ID = re.compile(r"(?!latest\Z)[A-Za-z0-9_-]{1,100}")


class MessageTooLarge(ValueError):
    """A message exceeds MESSAGE_BYTES_MAX."""


class DiskFull(Overloaded):
    """A message was not stored, because no majority of the members has free disk space."""


def is_from_ses(mail_id: str) -> bool:
    """Returns whether a message was sent through SES."""
    return len(mail_id) == 2 * SES_ID_BYTES


class Inbox:
    """Reads and changes the inbox through the local replica. The methods raise ReplicaError, which allows a retry."""

    def __init__(
        self,
        shard: StateReplica[InboxState],
        config: MailSection,
        clock: Clock,
        random: Randomness,
        reject_reason: Callable[[], str] = lambda: "",
    ) -> None:
        """Creates the inbox. `reject_reason` returns a message while the disks are too full for new mail."""
        self.shard = shard
        self.reads = 0
        self.deleted = 0
        """The number of deletions that this process has requested."""
        self._limits = config.messages_max, config.bytes_max
        self.turns = asyncio.Lock()
        """Shared by parsers, searches and listings, so that their number does not delay other requests."""
        self.clock = clock
        self.random = random
        self.reject_reason = reject_reason

    async def add(
        self, raw: bytes, sender: str, recipients: Sequence[str], *, user: str = "", message_id: str = ""
    ) -> str:
        """Stores a message with its envelope on a quorum, and returns its ID. Also raises MessageTooLarge or DiskFull.

        A repeated `message_id` has no effect while the first message is in the inbox. It becomes the ID if it consists
        of at most 100 letters, digits, hyphens and underscores.
        """
        if len(raw) > MESSAGE_BYTES_MAX:
            raise MessageTooLarge(f"the message has {len(raw)} bytes, and the limit is {MESSAGE_BYTES_MAX}")
        if reason := self.reject_reason():
            raise DiskFull(reason)
        upload = self.random.bytes(_UPLOAD_ID_BYTES)
        mail_id = message_id or upload.hex()
        if not _MAIL_ID.fullmatch(mail_id):
            mail_id = hashlib.sha256(mail_id.encode(errors="replace")).hexdigest()[:24]
        mail = await Mail.parse(raw, self.turns)
        created_ms = int(self.clock.wall_s() * 1000)
        summary, search_text, tags = await mail.summarize(sender, recipients, user, created_ms)
        last_number = max(len(raw) - 1, 0) // CHUNK_BYTES
        try:
            for number in range(last_number):
                start = number * CHUNK_BYTES
                await self.shard.propose(PutChunk(upload, number, raw[start : start + CHUNK_BYTES]))
            last_chunk = raw[last_number * CHUNK_BYTES :]
            command = AddMessage(
                mail_id, upload, last_number, last_chunk, len(raw), summary, search_text, tags, *self._limits
            )
            await self.shard.propose(command)
        except CommandRefused as refused:
            raise Overloaded(refused.message) from None
        return mail_id

    async def add_notification(self, message_id: str, recipient: str, subject: str, text: str) -> None:
        """Stores an SNS delivery to a mail address, or to a phone number with the tag `sms`. Raises like `add`.

        It is stored once for each pair of `message_id` and `recipient`.
        """
        recipient = "".join(recipient.split())
        is_plain = subject.isascii() and subject.isprintable() and "=?" not in subject
        if not is_plain:  # Send it as an encoded word of RFC 2047.
            encoded = b64encode(subject.encode(errors="replace")).decode()
            subject = f"=?utf-8?b?{encoded}?="
        lines = [f"From: {NOTIFICATION_SENDER}", f"To: {recipient}", f"Subject: {subject}", "MIME-Version: 1.0"]
        if "@" not in recipient:
            lines.append("X-Tags: sms")
        lines += ["Content-Type: text/plain; charset=utf-8", "Content-Transfer-Encoding: 8bit", "", text]
        raw = "\r\n".join(lines).encode(errors="replace")
        await self.add(raw, NOTIFICATION_SENDER, [recipient], message_id=f"{message_id} {recipient}")

    async def search(self, terms: Sequence[Term] = ()) -> list[str]:
        """Returns the IDs of the messages that match all terms, newest first."""
        await self.shard.read()
        yielder = CooperativeYielder(self.turns)
        await yielder.wait_for_turn()
        mail_ids = [*reversed(self.shard.state.entries)]
        if not terms:
            return mail_ids
        matches = []
        for mail_id in mail_ids:
            for term in terms:
                if (entry := self.shard.state.entries.get(mail_id)) is None:
                    break
                candidate = Candidate(self.shard.state, mail_id, entry)
                is_match = term(candidate)
                await yielder.record_work(candidate.cost_us)
                if not is_match:
                    break
            else:
                matches.append(mail_id)
        return matches

    async def summaries(self, terms: Sequence[Term]) -> AsyncIterator[tuple[str, Summary]]:
        """Yields the IDs and the summaries of the messages that match all terms, oldest first."""
        yielder = CooperativeYielder(self.turns)
        for mail_id in reversed(await self.search(terms)):
            if (entry := self.shard.state.entries.get(mail_id)) is not None:
                candidate = Candidate(self.shard.state, mail_id, entry)
                yield mail_id, candidate.summary
                await yielder.record_work(candidate.cost_us)

    async def content(self, mail_id: str) -> bytes | None:
        """Returns a message as it was received, or None if the local replica does not have it."""
        if (entry := self.shard.state.entries.get(mail_id)) is None:
            return None
        self.reads += 1
        content = BytesIO()
        for number in range(entry.chunks):
            if number:
                await asyncio.sleep(0)
            if (chunk := self.shard.state.get(chunk_key(entry.upload, number))) is None:
                return None
            content.write(chunk)
        return content.getvalue()

    async def delete(self, mail_ids: Iterable[str]) -> None:
        for batch in split_batches(mail_ids, items_max=MESSAGES_PER_COMMAND_MAX):
            await self.shard.propose(DeleteMessages(batch))
            self.deleted += len(batch)

    async def set_read(self, mail_ids: Iterable[str], *, is_read: bool) -> None:
        for batch in split_batches(mail_ids, items_max=MESSAGES_PER_COMMAND_MAX):
            await self.shard.propose(SetRead(batch, is_read))

    async def mark_viewed(self, mail_id: str) -> None:
        """Marks a message as read. It ignores a failure on full disks, so that reads continue."""
        try:
            await self.set_read([mail_id], is_read=True)
        except ReplicaError:
            if not self.reject_reason():
                raise

    async def clean_up(self) -> None:
        """Aborts the uploads of senders that have failed, and completes large evictions. The leader runs it forever."""
        while True:
            earlier_chunk_counts = dict(self.shard.state.uploads)
            await asyncio.sleep(CLEAN_UP_INTERVAL_S)
            chunk_counts = self.shard.state.uploads
            stalled = [upload for upload, count in chunk_counts.items() if earlier_chunk_counts.get(upload) == count]
            with suppress(ReplicaError):
                while stalled or self.shard.state.exceeds(*self._limits):
                    await self.shard.propose(CleanUp(stalled[:MESSAGES_PER_COMMAND_MAX], *self._limits))
                    del stalled[:MESSAGES_PER_COMMAND_MAX]
