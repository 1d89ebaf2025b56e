"""The replicated state of rules: uploaded files, each group's last evaluation, and the notification queue.

An alert moves through these states. Only transitions that enter or leave `firing` queue a notification.

    inactive -> pending     the query returns the alert's labels
    pending  -> inactive    the query no longer returns them
    pending  -> firing      the query has returned them for the duration `for`
    firing   -> resolved    the query has not returned them for the duration `keep_firing_for`
"""

from collections.abc import Iterator
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from cluster.replica import Command, CommandRefused
from services.telemetry.series import Labels

FILES_MAX = 64
FILES_BYTES_MAX = 2 << 20
QUEUE_BYTES_MAX = 4 << 20
"""Maximum size of the notification queue. Above it, the oldest notifications are dropped."""
_ALERT_OVERHEAD_BYTES = 128


class Alert(Struct, frozen=True, omit_defaults=True):
    """A pending, firing or resolved alert."""

    labels: Labels
    annotations: Labels
    value: float
    active_at_ms: int
    fired_at_ms: int | None = None
    keep_firing_since_ms: int | None = None
    """The time of the first evaluation that no longer returned this firing alert, for `keep_firing_for`."""
    resolved_at_ms: int | None = None
    """The time at which the alert was resolved, in Unix milliseconds. Set only in notifications, else None."""

    @property
    def state(self) -> Literal["pending", "firing", "resolved"]:
        if self.fired_at_ms is None:
            return "pending"
        return "firing" if self.resolved_at_ms is None else "resolved"

    @property
    def size_bytes(self) -> int:
        text = "".join([name + value for name, value in (*self.labels, *self.annotations)])
        return _ALERT_OVERHEAD_BYTES + len(text.encode())


class RuleStatus(Struct, frozen=True, omit_defaults=True):
    """The result of a rule's last evaluation. After an error, the alerts are those of the evaluation before it."""

    alerts: tuple[Alert, ...] = ()
    record: str = ""
    """The name of the metric that a recording rule writes; empty for an alerting rule."""
    error: str = ""
    duration_s: float = 0.0


class RuleGroupStatus(Struct, frozen=True):
    """The result of a rule group's last evaluation."""

    time_ms: int
    sample_time_ms: int
    """The timestamp in milliseconds of the samples that the evaluation wrote."""
    rules: dict[str, RuleStatus]
    """The status of each rule, by its key."""
    alert_bytes: int = 0

    def firing(self) -> dict[tuple[str, Labels], Alert]:
        """Returns the firing alerts by rule key and labels."""
        firing = {}
        for key, rule in self.rules.items():
            for alert in rule.alerts:
                if alert.state == "firing":
                    firing[key, alert.labels] = alert
        return firing


NOT_EVALUATED = RuleGroupStatus(0, 0, {})


class DeliveryProgress(Struct, frozen=True):
    """The progress of one Alertmanager or webhook through the notification queue."""

    position: int = 0
    """The queue position of the first notification that the receiver has not accepted yet."""
    resent_at_ms: int = 0
    """The time in milliseconds at which all firing alerts were last resent to the receiver."""
    has_missed_alerts: bool = False
    """Whether alerts were already firing when the receiver was added, and have not been sent to it yet."""


class RulesState(Struct):
    """The replicated state of the rules: uploaded files, rule group statuses and queued notifications."""

    files: dict[str, str] = {}
    """The text of each uploaded rule file, by file name."""
    groups: dict[tuple[str, str], RuleGroupStatus] = {}
    """The status of each rule group, by file name and group name."""
    queue: list[Alert] = []
    queue_start: int = 0
    """The position of the first notification in `queue`. Positions are never reused."""
    queue_bytes: int = 0
    dropped: int = 0
    """The number of alert notifications that were dropped because the notification queue was full."""
    deliveries: dict[str, DeliveryProgress] = {}

    def alerts(self) -> Iterator[Alert]:
        return (alert for group in self.groups.values() for rule in group.rules.values() for alert in rule.alerts)

    def trim_queue(self) -> None:
        """Removes the notifications that all receivers have accepted, and the oldest ones while the queue is full."""
        end = self.queue_start + len(self.queue)
        accepted = min((delivery.position for delivery in self.deliveries.values()), default=end) - self.queue_start
        count = 0
        while count < len(self.queue) and (count < accepted or self.queue_bytes > QUEUE_BYTES_MAX):
            self.queue_bytes -= self.queue[count].size_bytes
            if count >= accepted:
                self.dropped += 1
            count += 1
        del self.queue[:count]
        self.queue_start += count


class PutRuleFile(Command[RulesState, None], tag="PutRuleFile"):
    """A command that creates or replaces a rule file. The proposer has already validated the file."""

    name: str
    text: str

    def apply(self, state: RulesState) -> None:
        files = state.files | {self.name: self.text}
        if len(files) > FILES_MAX or sum(len(text.encode()) for text in files.values()) > FILES_BYTES_MAX:
            message = f"the rule files would exceed {FILES_MAX} files or {FILES_BYTES_MAX} bytes; delete a file first"
            raise CommandRefused("TooManyRules", message)
        state.files = files


class DeleteRuleFile(Command[RulesState, bool], tag="DeleteRuleFile"):
    """Deletes a rule file, and returns whether it existed. The leader then resolves the file's alerts."""

    name: str

    def apply(self, state: RulesState) -> bool:
        return state.files.pop(self.name, None) is not None


class RecordEvaluation(Command[RulesState, None], tag="RecordEvaluation"):
    """Stores a rule group's status and queues alert notifications. A status without rules deletes the group."""

    group: tuple[str, str]
    previous_time_ms: int
    """The time of the stored status that the evaluation started from. The command is rejected on a mismatch."""
    status: RuleGroupStatus
    receivers: tuple[str, ...]

    def apply(self, state: RulesState) -> None:
        previous = state.groups.get(self.group, NOT_EVALUATED)
        if previous.time_ms != self.previous_time_ms:
            raise CommandRefused("Superseded", "another evaluation of the group was recorded first")
        if state.deliveries.keys() != set(self.receivers):
            is_firing = any(alert.state == "firing" for alert in state.alerts())
            start = DeliveryProgress(state.queue_start + len(state.queue), has_missed_alerts=is_firing)
            state.deliveries = {receiver: state.deliveries.get(receiver, start) for receiver in self.receivers}
        before = previous.firing()
        after = self.status.firing()
        changed = [
            replace(alert, resolved_at_ms=self.status.time_ms) for key, alert in before.items() if key not in after
        ]
        changed += [alert for key, alert in after.items() if key not in before]
        state.queue += changed
        state.queue_bytes += sum(alert.size_bytes for alert in changed)
        state.trim_queue()
        if self.status.rules:
            state.groups[self.group] = self.status
        else:
            state.groups.pop(self.group, None)


class RecordDelivery(Command[RulesState, None], tag="RecordDelivery"):
    """Advances a receiver's position in the notification queue."""

    receiver: str
    delivery: DeliveryProgress

    def apply(self, state: RulesState) -> None:
        known = state.deliveries.get(self.receiver)
        if known is not None and known.position <= self.delivery.position:
            state.deliveries[self.receiver] = self.delivery
            state.trim_queue()
