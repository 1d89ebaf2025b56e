"""The replicated state machine of one queue: waiting messages, leases and timers.

Message bodies are records in a log of the same shard. A message's number is the offset at which its body was first
written, so numbers give the send order. `message_states.py` describes how messages are stored.

The state machine is deterministic: the caller supplies the time, in milliseconds since the Unix epoch.
"""

from collections.abc import Iterable, Sequence
from itertools import islice

from services.broker.queues.message_states import SEND_TIME_RESOLUTION_MS, MessageStates, exhausted_reason
from services.broker.queues.records import (
    Delivery,
    LeaseOutcome,
    LeaseUpdate,
    MessageRecord,
    MessageState,
    QueueStatistics,
    ReceiveAttempt,
    SendOptions,
)

PRIORITIES = 10
"""The number of message priorities. They range from 0 (the default) to 9 (delivered first)."""
DEDUP_EXPIRY_BATCH = 1000
"""The maximum number of expired deduplication IDs that one command removes."""
ATTEMPT_REPEAT_MS = 300_000
"""The time for which a receive can be repeated with its attempt ID."""
ATTEMPTS_CHECKED = 2
"""The stored attempts that each new one checks for removal. More than one keeps obsolete attempts from accumulating."""


class Queue(MessageStates):
    """The operations of a queue."""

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

    def receive_attempt(self, count: int, lease_ms: int, attempt_id: str, now_ms: int) -> list[Delivery]:
        """Calls `receive`, unless the attempt is a repetition. That gets the same deliveries, with restarted leases."""
        attempts = self.record.attempts
        if self.repeatable_count(attempt_id, now_ms):
            attempt = attempts[attempt_id]
            attempt.deadline_ms = now_ms + lease_ms
            for number in attempt.numbers:
                self._set_state(number, self.record.messages[number], MessageState.LEASED, attempt.deadline_ms)
            return [self._make_delivery(number, self.record.messages[number]) for number in attempt.numbers]
        deliveries = self.receive(count, lease_ms, now_ms)
        if attempt_id and deliveries:
            self._remove_obsolete_attempts(now_ms)
            numbers = [delivery.number for delivery in deliveries]
            attempts[attempt_id] = ReceiveAttempt(numbers, self.record.leases, now_ms + lease_ms, now_ms)
        return deliveries

    def repeatable_count(self, attempt_id: str, now_ms: int) -> int:
        """Returns the number of messages that a repetition of a receive would get, or 0 if it cannot be repeated."""
        attempt = self.record.attempts.get(attempt_id)
        if attempt is None or now_ms >= min(attempt.deadline_ms, attempt.received_ms + ATTEMPT_REPEAT_MS):
            return 0
        for number in attempt.numbers:
            message = self._get_leased(number, attempt.lease)
            if message is None or message.deadline_ms != attempt.deadline_ms:
                return 0
        return len(attempt.numbers)

    def _remove_obsolete_attempts(self, now_ms: int) -> None:
        attempts = self.record.attempts
        for attempt_id in list(islice(attempts, ATTEMPTS_CHECKED)):
            is_repeatable = self.repeatable_count(attempt_id, now_ms) > 0
            attempt = attempts.pop(attempt_id)
            if is_repeatable:
                attempts[attempt_id] = attempt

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
            self._dead_letter_and_unblock(number, message, exhausted_reason(message), now_ms)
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
