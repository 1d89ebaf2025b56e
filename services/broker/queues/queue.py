"""The replicated state machine of one queue: waiting messages, leases and timers.

Message bodies are records in a log of the same shard. A message's number is the offset at which its body was first
written, so numbers give the send order.

Most messages wait, are delivered once and are deleted. These "plain" messages are stored as one bit in `plain` and one
in `live`. Only a message with individual state (a lease, a delay, a group, a delivery history) has a `MessageRecord`. A
million waiting messages therefore take a few megabytes, in memory and in a checkpoint.

A message group is a linked list (`followers`). Only its first message can be ready. With `group_batches`, a lease of
the first message also takes the messages after it. Those are linked backwards too (`predecessors`), because a consumer
can delete them in any order.

The state machine is deterministic: the caller supplies the time, in milliseconds since the Unix epoch.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import NamedTuple

from services.broker.queues.records import (
    Delivery,
    LeaseOutcome,
    LeaseUpdate,
    MessageRecord,
    MessageState,
    QueueRecord,
    QueueStatistics,
    SendOptions,
)
from structures.deadline_heap import DeadlineHeap
from structures.id_set import IdSet

PRIORITIES = 10
"""The number of message priorities. They range from 0 (the default) to 9 (delivered first)."""
SEND_TIME_RESOLUTION_MS = 1000
"""Resolution in milliseconds of the send times of messages that have no `MessageRecord`."""
DEDUP_EXPIRY_BATCH = 1000
"""The maximum number of expired deduplication IDs that one command removes."""
EXPIRED = "expired"


class _ReadyMessageIds(NamedTuple):
    plain: IdSet
    others: IdSet
    """The ready messages that have their own state in a `MessageRecord`. The rest are in `plain`."""


class Queue:
    """The state machine of a queue, with its in-memory indexes."""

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

    # ---- sending

    def send(self, first: int, count: int, options: Sequence[SendOptions], now_ms: int) -> list[int]:
        """Enqueues `count` messages whose bodies start at log offset `first`, and returns their sequence numbers.

        A duplicate gets the number of the original message. Empty `options` selects the defaults.
        """
        self._record_send_time(first, now_ms)
        self.record.last_number = first + count - 1
        if not options:
            self.live.add(first, first + count)
            self._ready_sets(0).plain.add(first, first + count)
            return list(range(first, first + count))
        for dedup in self._dedups.pop_due(now_ms, DEDUP_EXPIRY_BATCH):
            del self.record.dedups[dedup]
        return [
            self._send_one(number, message_options, now_ms) for number, message_options in enumerate(options, first)
        ]

    def _send_one(self, number: int, options: SendOptions, now_ms: int) -> int:
        record = self.record
        original = self._find_duplicate(options, now_ms)
        if original is not None:
            return original
        if options.dedup is not None:
            until_ms = now_ms + record.settings.dedup_ms
            record.dedups[options.dedup] = (number, until_ms)
            self._dedups.set(options.dedup, until_ms)
        self.live.add(number)
        ttls = [ttl_ms for ttl_ms in (options.ttl_ms, record.settings.ttl_ms) if ttl_ms]
        is_plain = not options.delay_ms and not options.ttl_ms and options.group is None
        if is_plain:
            self._ready_sets(options.priority).plain.add(number)
        elif options.group in record.groups and not (options.priority or options.delay_ms or ttls):
            # `_follower_record` creates the message's record when it is needed.
            self._append_to_group(number, options.group)
        else:
            message = MessageRecord(now_ms, priority=options.priority, group=options.group)
            message.deadline_ms = now_ms + options.delay_ms if options.delay_ms else 0
            message.expires_ms = now_ms + min(ttls) if ttls else 0
            self._add_message(number, message)
            self._enqueue(number, message, now_ms)
        return number

    def delete_deduplication_ids(self, prefix: str) -> None:
        matching = [dedup for dedup in self.record.dedups if dedup.startswith(prefix)]
        for dedup in matching:
            del self.record.dedups[dedup]
            self._dedups.remove(dedup)

    def _find_duplicate(self, options: SendOptions, now_ms: int) -> int | None:
        """Returns the number of an earlier message with the same unexpired deduplication ID, or None."""
        number, until_ms = self.record.dedups.get(options.dedup or "", (0, 0))
        return number if until_ms > now_ms else None

    def has_capacity(self, count: int, options: Sequence[SendOptions], now_ms: int) -> bool:
        """Returns whether `count` more messages fit within `messages_max`. Duplicates do not count."""
        limit = self.record.settings.messages_max
        if not limit:
            return True
        new_count = count
        for message_options in options:
            if self._find_duplicate(message_options, now_ms) is not None:
                new_count -= 1
        return not new_count or len(self.live) - len(self.dead) + new_count <= limit

    # ---- delivering

    def lease_messages(self, count: int, lease_ms: int, now_ms: int) -> list[Delivery]:
        """Leases messages by priority, then in send order. A `lease_ms` of 0 selects the default."""
        self.record.leases += 1
        deadline_ms = now_ms + (lease_ms or self.record.settings.lease_ms)
        are_all_plain = not self._counts[MessageState.READY]
        deliveries = self._lease_plain_messages(count, deadline_ms, now_ms) if are_all_plain else []
        while len(deliveries) < count:
            number = self._next_ready_message()
            if number is None:
                break
            message = self.record.messages.get(number) or self._create_message_record(number)
            if 0 < message.expires_ms <= now_ms:
                self._expire_and_unblock(number, message, now_ms)
                continue
            deliveries.append(self._lease(number, message, deadline_ms, now_ms))
            if message.group is not None and self.record.policy.group_batches:
                remaining = count - len(deliveries)
                deliveries += self._lease_followers(number, message.group, remaining, deadline_ms, now_ms)
        return deliveries

    def _lease_plain_messages(self, count: int, deadline_ms: int, now_ms: int) -> list[Delivery]:
        """The fast path of `lease_messages` while all ready messages are plain. Stops at an expired message."""
        record = self.record
        leased = MessageState.LEASED
        lease = record.leases
        ttl_ms = record.settings.ttl_ms
        deliveries: list[Delivery] = []
        for priority, (plain, _) in self._ready.items():
            while len(deliveries) < count:
                number = plain.smallest()
                if number is None:
                    break
                sent_ms = self._send_time_ms(number)
                expires_ms = sent_ms + SEND_TIME_RESOLUTION_MS + ttl_ms if ttl_ms else 0
                if 0 < expires_ms <= now_ms:
                    return deliveries
                plain.discard(number)
                # Positional arguments are faster. Both objects describe a first delivery without a group or a reason.
                record.messages[number] = MessageRecord(
                    sent_ms, leased, priority, 1, lease, deadline_ms, expires_ms, None, "", now_ms
                )
                self._counts[leased] += 1
                if deadline_ms:
                    self._timers.set(number, deadline_ms)
                offset = record.copies.get(number, number)
                deliveries.append(Delivery(number, offset, lease, 1, deadline_ms, "", None, now_ms, record.id))
        return deliveries

    def receive(self, count: int, lease_ms: int, now_ms: int) -> list[Delivery]:
        """Leases messages like `lease_messages`, except that a `lease_ms` of 0 ends the leases immediately."""
        deliveries = self.lease_messages(count, lease_ms, now_ms)
        if not lease_ms:
            for delivery in deliveries:
                self._requeue_or_dead_letter(delivery.number, self.record.messages[delivery.number], 0, now_ms)
        return deliveries

    def _lease(self, number: int, message: MessageRecord, deadline_ms: int, now_ms: int) -> Delivery:
        message.lease = self.record.leases
        message.deliveries += 1
        message.first_received_ms = message.first_received_ms or now_ms
        self._set_state(number, message, MessageState.LEASED, deadline_ms)
        return self._make_delivery(number, message)

    def _lease_followers(self, number: int, group: str, count: int, deadline_ms: int, now_ms: int) -> list[Delivery]:
        """Leases up to `count` successors of a message. Stops at the first that is leased, delayed or expired."""
        deliveries: list[Delivery] = []
        while len(deliveries) < count:
            follower = self.record.followers.get(number)
            if follower is None:
                break
            message = self._follower_record(follower, group, now_ms)
            is_available = message.state is MessageState.BEHIND and message.deadline_ms <= now_ms
            if not is_available or 0 < message.expires_ms <= now_ms:
                break
            self.record.predecessors[follower] = number
            deliveries.append(self._lease(follower, message, deadline_ms, now_ms))
            number = follower
        return deliveries

    def update_lease(self, update: LeaseUpdate, now_ms: int) -> LeaseOutcome:
        """Deletes a delivered message, or sets the remaining time of its lease even if the lease has ended."""
        number = update.number
        message = self.record.messages.get(update.number)
        if message is None:
            return LeaseOutcome.NOT_FOUND
        is_latest = update.lease > 0 and update.lease == message.lease
        if update.lease_ms is None:  # A deletion.
            is_held = message.state is MessageState.LEASED and message.deadline_ms > now_ms
            may_delete = is_latest and (message.group is None or is_held)
            if not may_delete:
                return LeaseOutcome.EXPIRED
            self._delete_message(number, message, now_ms)
            return LeaseOutcome.DONE
        is_superseded = update.allow_superseded and message.group is None and 0 < update.lease < message.lease
        if message.state is MessageState.DEAD or not (is_latest or is_superseded):
            return LeaseOutcome.EXPIRED
        self._set_state(number, message, MessageState.LEASED, now_ms + update.lease_ms)
        if not update.lease_ms:
            self._requeue_or_dead_letter(number, message, 0, now_ms)
        return LeaseOutcome.DONE

    def acknowledge(self, number: int, lease: int, now_ms: int) -> bool:
        """Deletes a message. Succeeds even after the lease expires, unless the message has been delivered again."""
        message = self.record.messages.get(number)
        if message is None or lease <= 0 or lease != message.lease:
            return False
        if number in self.record.predecessors and message.state is MessageState.BEHIND:
            return False  # An earlier message of the group may be with another consumer by now.
        self._delete_message(number, message, now_ms)
        return True

    def release(self, number: int, lease: int, delay_ms: int, now_ms: int, *, unseen: bool = False) -> bool:
        """Requeues a leased message after `delay_ms`. With `unseen`, this delivery is not added to its count."""
        message = self._get_leased(number, lease)
        if message is None:
            return False
        message.lease = 0
        if unseen:
            message.deliveries -= 1
        self._requeue_or_dead_letter(number, message, delay_ms, now_ms)
        return True

    def reject(self, number: int, lease: int, reason: str, now_ms: int) -> bool:
        message = self._get_leased(number, lease)
        if message is None:
            return False
        message.lease = 0
        self._dead_letter_and_unblock(number, message, reason, now_ms)
        return True

    def renew(self, number: int, lease: int, lease_ms: int, now_ms: int) -> bool:
        """Extends a message's lease to `lease_ms` from now; 0 selects the queue's default lease."""
        message = self._get_leased(number, lease)
        if message is None:
            return False
        self._set_state(number, message, MessageState.LEASED, now_ms + (lease_ms or self.record.settings.lease_ms))
        return True

    def _get_leased(self, number: int, lease: int) -> MessageRecord | None:
        message = self.record.messages.get(number)
        if message is None or message.state is not MessageState.LEASED:
            return None
        return message if message.lease == lease else None

    def _requeue_or_dead_letter(self, number: int, message: MessageRecord, delay_ms: int, now_ms: int) -> None:
        record = self.record
        available_ms = now_ms + delay_ms if delay_ms else 0
        is_exhausted = 0 < record.settings.deliveries_max <= message.deliveries
        if is_exhausted:
            self._dead_letter_and_unblock(number, message, _exhausted_reason(message), now_ms)
        elif number in record.predecessors:
            self._set_state(number, message, MessageState.BEHIND, available_ms)
        else:
            message.deadline_ms = available_ms
            self._schedule_delivery(number, message, now_ms)
            is_ready_group = message.group is not None and message.state is MessageState.READY
            if record.policy.group_batches and is_ready_group and not message.priority:
                # The group yields to the waiting groups. Otherwise a group that always fails would fill every batch.
                self._ready[0].others.discard(number)
                record.requeued[number] = record.last_number

    # ---- dead letters

    def dead_letters(self, first: int, count: int) -> list[Delivery]:
        """Returns up to `count` dead letters from number `first` on, in ascending order."""
        numbers = islice((number for number in self.dead if number >= first), count)
        return [self._make_delivery(number, self.record.messages[number]) for number in numbers]

    def redrive(self, numbers: Iterable[int], now_ms: int) -> int:
        """Requeues dead letters with a reset delivery count and no expiry. Returns their count."""
        count = 0
        for number in numbers:
            if number in self.dead:
                dead = self.record.messages[number]
                self._remove_from_indexes(number, dead)
                message = MessageRecord(now_ms, priority=dead.priority, group=dead.group)
                self._add_message(number, message)
                self._enqueue(number, message, now_ms)
                count += 1
        return count

    def restore_dead_letters(self, numbers: Iterable[int], now_ms: int) -> None:
        """Requeues exhausted dead letters. They keep their delivery count and their expiry."""
        for number in numbers:
            if number not in self.exhausted:
                continue
            message = self.record.messages[number]
            message.reason = ""
            self._set_state(number, message, MessageState.BEHIND, 0)
            # The message rejoins its group at the end, where a receipt for the earlier position must not delete it.
            if message.group is not None:
                message.lease = 0
            self._enqueue(number, message, now_ms)

    def remove_dead_letters(self, numbers: Iterable[int]) -> None:
        """Deletes those of the given messages that are dead letters."""
        for number in numbers:
            if number in self.dead:
                self._delete_message(number, self.record.messages[number], 0)

    def purge(self, *, dead: bool) -> int:
        """Deletes all dead letters if `dead` is true, otherwise all other messages. Returns the number deleted."""
        before = len(self.live)
        dead_letters = self.dead
        if dead:
            self.remove_dead_letters(list(self.dead))
        else:
            record = self.record
            record.messages = {number: record.messages[number] for number in dead_letters}
            record.copies = {number: offset for number, offset in record.copies.items() if number in dead_letters}
            record.plain = {}
            record.groups = {}
            record.followers = {}
            record.marks = []
            record.live = {}
            record.predecessors = {}
            record.requeued = {}
            self._rebuild_indexes()
            for number in dead_letters:
                self.live.add(record.copies.get(number, number))
        return before - len(self.live)

    # ---- time

    def next_deadline(self) -> float | None:
        """Returns the time in milliseconds at which the queue's next timer or message expires, or None."""
        deadlines = (self._timers.next_deadline(), self._next_untracked_expiry_ms())
        return min((deadline for deadline in deadlines if deadline is not None), default=None)

    def tick(self, now_ms: int, limit: int) -> None:
        """Handles up to `limit` due message timers, and expires up to `limit` messages that have no state record."""
        for number in self._timers.pop_due(now_ms, limit):
            message = self.record.messages[number]
            if message.state is MessageState.LEASED:
                self._requeue_or_dead_letter(number, message, 0, now_ms)
            elif message.state is MessageState.DEAD:
                self._delete_message(number, message, now_ms)
            else:
                self._schedule_delivery(number, message, now_ms)
        for _ in range(limit):
            oldest = self._oldest_untracked_message()
            expiry_ms = self._next_untracked_expiry_ms()
            if oldest is None or expiry_ms is None or expiry_ms > now_ms:
                break
            self._expire_and_unblock(oldest, self._create_message_record(oldest), now_ms)

    def extend_retention(self, ttl_ms: int) -> None:
        """Postpones the expiry of the tracked messages from the current `ttl_ms` setting to a longer one.

        Timers stay unchanged: `tick` reschedules a message whose timer is due before the message expires.
        """
        current_ms = self.record.settings.ttl_ms
        if 0 < current_ms < ttl_ms:
            for message in self.record.messages.values():
                if message.expires_ms >= message.sent_ms + current_ms:  # Otherwise the sender set a shorter limit.
                    message.expires_ms = max(message.expires_ms, message.sent_ms + SEND_TIME_RESOLUTION_MS + ttl_ms)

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
            if message.reason == _exhausted_reason(message):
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

    # ---- bodies and statistics

    def update_body_offsets(self, copies: Iterable[tuple[int, int]]) -> None:
        """Records copied bodies, given as (message number, new offset). Deleted messages are ignored."""
        for number, offset in copies:
            if self.live.discard(self.record.copies.get(number, number)):
                self.record.copies[number] = offset
                self.live.add(offset)

    def _make_delivery(self, number: int, message: MessageRecord) -> Delivery:
        offset = self.record.copies.get(number, number)
        return Delivery(
            number,
            offset,
            message.lease,
            message.deliveries,
            message.deadline_ms,
            message.reason,
            message.group,
            message.first_received_ms,
            self.record.id,
        )

    def plain_priority(self, number: int) -> int | None:
        """Returns the priority of a ready message that has no `MessageRecord`, or None for any other message."""
        return next((priority for priority, ready in self._ready.items() if number in ready.plain), None)

    @property
    def has_ready_message(self) -> bool:
        return self._next_ready_message() is not None

    @property
    def ready_count(self) -> int:
        return sum(len(ready.plain) for ready in self._ready.values()) + self._counts[MessageState.READY]

    @property
    def leased_count(self) -> int:
        return self._counts[MessageState.LEASED]

    def statistics(self, now_ms: int) -> QueueStatistics:
        """Returns the message counts. A blocked message counts as delayed until its delay ends."""
        self._follower_delays.pop_due(now_ms, len(self._follower_delays))
        messages = self.record.messages
        delayed_followers = len(self._follower_delays)
        leased_followers = sum(messages[number].state is MessageState.LEASED for number in self.record.predecessors)
        return QueueStatistics(
            ready=self.ready_count,
            leased=self.leased_count,
            delayed=self._counts[MessageState.DELAYED] + delayed_followers,
            behind=len(self.record.followers) - leased_followers - delayed_followers,
            dead=self._counts[MessageState.DEAD],
            oldest_ms=self._oldest_ready_send_time_ms(),
        )

    def _oldest_ready_send_time_ms(self) -> int:
        """Returns the earliest send time among the first messages of the ready sets, or 0 if no message is ready."""
        messages = self.record.messages
        send_times_ms = []
        for ready in self._ready.values():
            first = ready.others.smallest()
            if first is not None:
                send_times_ms.append(messages[first].sent_ms)
        first_requeued = next(iter(self.record.requeued), None)
        if first_requeued is not None:
            send_times_ms.append(messages[first_requeued].sent_ms)
        oldest_plain = self._oldest_untracked_message()
        if oldest_plain is not None:
            send_times_ms.append(self._send_time_ms(oldest_plain))
        return min(send_times_ms, default=0)


def _exhausted_reason(message: MessageRecord) -> str:
    return f"delivered {message.deliveries} times"


def _first_message_number(mark: tuple[int, int]) -> int:
    return mark[0]
