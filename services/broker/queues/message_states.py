"""The states of a queue's messages, their transitions, and the in-memory indexes that follow them.

Most messages wait, are delivered once and are deleted. These "plain" messages are stored as one bit in `plain` and one
in `live`. Only a message with individual state (a lease, a delay, a group, a delivery history) has a `MessageRecord`. A
million waiting messages therefore take a few megabytes, in memory and in a checkpoint.

A message group is a linked list (`followers`). Only its first message can be ready. With `group_batches`, a lease of
the first message also takes the messages after it. Those are linked backwards too (`predecessors`), because a consumer
can delete them in any order.
"""

from bisect import bisect_right
from typing import NamedTuple

from services.broker.queues.records import MessageRecord, MessageState, QueueRecord
from structures.deadline_heap import DeadlineHeap
from structures.id_set import IdSet

SEND_TIME_RESOLUTION_MS = 1000
"""Resolution in milliseconds of the send times of messages that have no `MessageRecord`."""
EXPIRED = "expired"


class _ReadyMessageIds(NamedTuple):
    plain: IdSet
    others: IdSet
    """The ready messages that have their own state in a `MessageRecord`. The rest are in `plain`."""


class MessageStates:
    """The stored record of a queue with its indexes; the base class of `Queue`."""

    def __init__(self, record: QueueRecord) -> None:
        self.record = record
        self._rebuild_indexes()

    def _rebuild_indexes(self) -> None:
        record = self.record
        self.live = IdSet(record.live)
        """The log offsets of the bodies of all messages, including dead letters."""
        self.dead = IdSet()
        """The message numbers of the dead letters."""
        self.exhausted = IdSet()
        """The dead letters that reached `deliveries_max`, as opposed to those that were rejected or have expired."""
        self._ready: dict[int, _ReadyMessageIds] = {}
        """Messages that can be delivered, by priority, the highest first."""
        for priority in record.plain:
            self._ready_sets(priority)
        self._timers: DeadlineHeap[int] = DeadlineHeap()
        self._follower_delays: DeadlineHeap[int] = DeadlineHeap()
        """The end of each blocked message's delay. Only `statistics` reads it, so it may differ between replicas."""
        self._dedups: DeadlineHeap[str] = DeadlineHeap()
        self._counts = [0] * len(MessageState)
        """The number of messages that have a `MessageRecord`, indexed by `MessageState`."""
        for number, message in record.messages.items():
            self._add_to_indexes(number, message)
        for dedup, (_, until_ms) in record.dedups.items():
            self._dedups.set(dedup, until_ms)

    # ---- plain messages

    def _next_untracked_expiry_ms(self) -> int | None:
        """Returns the expiry time of the oldest message that has no `MessageRecord`, or None."""
        ttl_ms = self.record.settings.ttl_ms
        oldest = self._oldest_untracked_message()
        if not ttl_ms or oldest is None:
            return None
        return self._send_time_ms(oldest) + SEND_TIME_RESOLUTION_MS + ttl_ms

    def _oldest_untracked_message(self) -> int | None:
        oldest = None
        for ready in self._ready.values():
            first = ready.plain.smallest()
            if first is not None and (oldest is None or first < oldest):
                oldest = first
        return oldest

    def _record_send_time(self, first: int, now_ms: int) -> None:
        """Removes the marks that no plain message needs, and adds one unless the last mark is recent enough."""
        marks = self.record.marks
        oldest = self._oldest_untracked_message()
        if oldest is None:
            del marks[:]
        else:
            oldest_mark = bisect_right(marks, oldest, key=_first_message_number) - 1
            del marks[: max(0, oldest_mark)]
        if marks:
            _, last_mark_ms = marks[-1]
            if now_ms - last_mark_ms < SEND_TIME_RESOLUTION_MS:
                return
        marks.append((first, now_ms))

    def _send_time_ms(self, number: int) -> int:
        """Returns the send time of a message without a `MessageRecord`, to within `SEND_TIME_RESOLUTION_MS`."""
        marks = self.record.marks
        if not marks:
            return 0
        position = bisect_right(marks, number, key=_first_message_number) - 1
        _, sent_ms = marks[max(0, position)]
        return sent_ms

    # ---- groups

    def _enqueue(self, number: int, message: MessageRecord, now_ms: int) -> None:
        """Enqueues a new message behind any earlier messages of its message group."""
        if message.group is not None:
            if message.group in self.record.groups:
                self._append_to_group(number, message.group)
                return
            self.record.groups[message.group] = number
        self._schedule_delivery(number, message, now_ms)

    def _append_to_group(self, number: int, group: str) -> None:
        self.record.followers[self.record.groups[group]] = number
        self.record.groups[group] = number

    def _unblock_message_group(self, number: int, group: str, now_ms: int) -> None:
        """Removes a deleted or dead-lettered message from its group. If it was the first, unblocks the next one."""
        record = self.record
        if number in record.predecessors:
            self._unlink_follower(number, group)
            return
        while (follower := record.followers.pop(number, None)) is not None:
            record.predecessors.pop(follower, None)
            message = self._follower_record(follower, group, now_ms)
            if message.state is MessageState.LEASED:
                return
            is_delayed = message.deadline_ms > now_ms
            is_expired = 0 < message.expires_ms <= now_ms
            if is_delayed or not is_expired:
                self._schedule_delivery(follower, message, now_ms)
                return
            self._expire(follower, message, now_ms)
            number = follower
        del record.groups[group]

    def _unlink_follower(self, number: int, group: str) -> None:
        record = self.record
        previous = record.predecessors.pop(number)
        follower = record.followers.pop(number, None)
        if follower is None:
            del record.followers[previous]
            record.groups[group] = previous
        else:
            record.followers[previous] = follower
            if follower in record.predecessors:
                record.predecessors[follower] = previous

    def _follower_record(self, number: int, group: str, now_ms: int) -> MessageRecord:
        """Returns the record of a message in a group, and creates it if the message has none yet."""
        message = self.record.messages.get(number)
        if message is None:
            message = MessageRecord(now_ms, group=group)
            self._add_message(number, message)
        return message

    # ---- state transitions

    def _schedule_delivery(self, number: int, message: MessageRecord, now_ms: int) -> None:
        """Moves a message to DELAYED or READY, or expires it. Its message group must not be blocking it."""
        # A message does not expire before its delay has ended.
        if message.state is not MessageState.READY and message.deadline_ms > now_ms:
            self._set_state(number, message, MessageState.DELAYED, message.deadline_ms)
        elif 0 < message.expires_ms <= now_ms:
            self._expire_and_unblock(number, message, now_ms)
        else:
            self._set_state(number, message, MessageState.READY, message.expires_ms)

    def _expire_and_unblock(self, number: int, message: MessageRecord, now_ms: int) -> None:
        self._expire(number, message, now_ms)
        if message.group is not None:
            self._unblock_message_group(number, message.group, now_ms)

    def _expire(self, number: int, message: MessageRecord, now_ms: int) -> None:
        self._dead_letter(number, message, EXPIRED, now_ms)
        if self.record.policy.drop_expired:
            self._delete_message(number, message, now_ms)

    def _dead_letter_and_unblock(self, number: int, message: MessageRecord, reason: str, now_ms: int) -> None:
        self._dead_letter(number, message, reason, now_ms)
        if message.group is not None:
            self._unblock_message_group(number, message.group, now_ms)

    def _dead_letter(self, number: int, message: MessageRecord, reason: str, now_ms: int) -> None:
        message.reason = reason
        self._set_state(number, message, MessageState.DEAD, now_ms + self.record.settings.dead_ttl_ms)

    def _delete_message(self, number: int, message: MessageRecord, now_ms: int) -> None:
        self._remove_from_indexes(number, message)
        del self.record.messages[number]
        self.live.discard(self.record.copies.pop(number, number))
        if message.group is not None and message.state is not MessageState.DEAD:
            self._unblock_message_group(number, message.group, now_ms)

    def _next_ready_message(self) -> int | None:
        """Returns the number of the message to deliver next, or None if no message is ready."""
        for priority, (plain, others) in self._ready.items():
            oldest = plain.smallest()
            oldest_other = others.smallest()
            if oldest is None or (oldest_other is not None and oldest_other < oldest):
                oldest = oldest_other
            if not priority and self.record.requeued:
                # A requeued message follows the messages that had been sent when it returned.
                number, follows = next(iter(self.record.requeued.items()))
                if oldest is None or follows < oldest:
                    return number
            if oldest is not None:
                return oldest
        return None

    def _ready_sets(self, priority: int) -> _ReadyMessageIds:
        ready = self._ready.get(priority)
        if ready is None:
            ready = _ReadyMessageIds(IdSet(self.record.plain.setdefault(priority, {})), IdSet())
            entries = [*self._ready.items(), (priority, ready)]
            self._ready = dict(sorted(entries, reverse=True))
        return ready

    def _create_message_record(self, number: int) -> MessageRecord:
        """Removes a message from the plain set that contains it, and returns its new `MessageRecord`."""
        priority = next(priority for priority, ready in self._ready.items() if ready.plain.discard(number))
        ttl_ms = self.record.settings.ttl_ms
        sent_ms = self._send_time_ms(number)
        message = MessageRecord(sent_ms, MessageState.READY, priority)
        message.expires_ms = sent_ms + SEND_TIME_RESOLUTION_MS + ttl_ms if ttl_ms else 0
        self._add_message(number, message)
        return message

    def _set_state(self, number: int, message: MessageRecord, state: MessageState, deadline_ms: int) -> None:
        self._remove_from_indexes(number, message)
        message.state = state
        message.deadline_ms = deadline_ms
        self._add_to_indexes(number, message)

    def _add_message(self, number: int, message: MessageRecord) -> None:
        self.record.messages[number] = message
        self._add_to_indexes(number, message)

    def _add_to_indexes(self, number: int, message: MessageRecord) -> None:
        self._counts[message.state] += 1
        if message.state is MessageState.READY:
            ready = self._ready_sets(message.priority)
            if number not in self.record.requeued:
                ready.others.add(number)
        elif message.state is MessageState.DEAD:
            self.dead.add(number)
            if message.reason == exhausted_reason(message):
                self.exhausted.add(number)
        if message.deadline_ms:
            deadlines = self._follower_delays if message.state is MessageState.BEHIND else self._timers
            deadlines.set(number, message.deadline_ms)

    def _remove_from_indexes(self, number: int, message: MessageRecord) -> None:
        self._counts[message.state] -= 1
        if message.state is MessageState.READY:
            self._ready[message.priority].others.discard(number)
            self.record.requeued.pop(number, None)
        elif message.state is MessageState.DEAD:
            self.dead.discard(number)
            self.exhausted.discard(number)
        deadlines = self._follower_delays if message.state is MessageState.BEHIND else self._timers
        deadlines.remove(number)


def exhausted_reason(message: MessageRecord) -> str:
    """Returns the dead-letter reason of a message that has reached `deliveries_max`."""
    return f"delivered {message.deliveries} times"


def _first_message_number(mark: tuple[int, int]) -> int:
    return mark[0]
