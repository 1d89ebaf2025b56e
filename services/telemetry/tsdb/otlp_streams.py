"""Gives each OTLP stream its own series, although several streams can be translated to the same labels.

The first stream that writes a series becomes its owner in the replicated state. Other streams get STREAM_LABEL, unless
the owner appears to have ended. Decision: docs/decisions/0113-otlp-stream-identity.md.

A new version of a library continues the series, unless the old version is in the same request. So does any new stream
once the owner has written for 5 minutes, or has had no sample for an hour. A stream keeps its label, so an operator
between its metric and another one needs `ignoring (otel_stream)`.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import NamedTuple

import numpy as np

from cluster.replica import Overloaded
from cluster.replica.batching import split_batches
from cluster.replica.state import StateReplica
from runtime.pacing import CooperativeYielder
from services.telemetry.promql.limits import LOOKBACK_MS
from services.telemetry.series import Labels
from services.telemetry.tsdb.commands import Claim, ClaimSeries
from services.telemetry.tsdb.labels import make_labels
from services.telemetry.tsdb.otlp_labels import STREAM_LABEL
from services.telemetry.tsdb.reader import SeriesReader
from services.telemetry.tsdb.runs import TIME_MS_MAX
from services.telemetry.tsdb.state import Owner, TsdbState
from services.telemetry.tsdb.writer import SampleWriter

IDLE_MS = 3_600_000
"""The time without samples after which any stream can replace the owner of a series."""
ATTEMPTS_MAX = 8
CLAIMS_MAX = 1024
"""Maximum number of claims in one command."""
_LOOKUP_COST_US = 2
_CLAIM_COST_US = 30


def stable_hash(value: object) -> int:
    """Returns a positive 63-bit hash of a value's `repr`, which is the same in every process."""
    digest = blake2b(repr(value).encode(), digest_size=8).digest()
    return (int.from_bytes(digest) >> 1) or 1


class Stream(NamedTuple):
    """The parts of an OTLP stream's identity that its translation to labels loses."""

    scope_name: str
    instrument: int
    """A hash of the parts that a new version of a library keeps: the scope's name and attributes, the metric's name
    and the attribute keys.
    """
    id: int
    """A hash of all parts. Deltas can share a running total, so theirs is 0, or a hash of a histogram's bounds."""

    def label_values(self) -> tuple[str, ...]:
        """Returns the values of STREAM_LABEL that the stream can have, in order of preference. The last is unique."""
        if not self.id:
            return "", "#delta"
        name = self.scope_name or "#unnamed"
        return "", name, f"{name}#{self.id:016x}"


@dataclass(slots=True)
class StreamPoints:
    """The data points of a request that have the same stream and labels."""

    stream: Stream
    series: tuple[Labels, ...]
    """The series that have an owner. Buckets and quantiles have none, and get the same label as `_count`."""
    start_ms: int
    """The start time of the first point, or 0 if it has none."""
    first_ms: int
    last_ms: int
    has_renamed_labels: bool
    positions: list[int] = field(default_factory=list)
    """The positions of the samples in the request's batch."""
    label_value: str = ""
    """The assigned value of STREAM_LABEL, or an empty string for none."""

    def series_with(self, label_value: str) -> tuple[Labels, ...]:
        """Returns `series` with a value of STREAM_LABEL."""
        if not label_value:
            return self.series
        return tuple([_add_label(labels, label_value) for labels in self.series])


class StreamAssigner:
    """Assigns the streams of OTLP requests to series."""

    def __init__(self, shard: StateReplica[TsdbState], reader: SeriesReader, writer: SampleWriter) -> None:
        self._shard = shard
        self._machine = shard.machine
        self._reader = reader
        self._writer = writer

    async def assign(self, groups: Sequence[StreamPoints], labels: list[Labels]) -> None:
        """Adds STREAM_LABEL to the `labels` of streams whose series has another owner. Raises ReplicaError."""
        pacer = CooperativeYielder()
        for _ in range(ATTEMPTS_MAX):
            claims = await self._plan(groups, pacer)
            is_granted = await self._propose(claims)
            if is_granted:
                break
        else:
            raise Overloaded("other requests are claiming the same series")
        for group in groups:
            if group.label_value:
                for position in group.positions:
                    labels[position] = _add_label(labels[position], group.label_value)
                    await pacer.record_work(_LOOKUP_COST_US * len(labels[position]))

    async def _propose(self, claims: list[Claim]) -> bool:
        """Returns whether all claims were granted. If not, the local replica has the owners that prevented it."""
        is_granted = True
        for batch in split_batches(claims, items_max=CLAIMS_MAX):
            is_granted &= await self._shard.propose(ClaimSeries(batch, self._writer.limits.retained))
        return is_granted

    async def _plan(self, groups: Sequence[StreamPoints], pacer: CooperativeYielder) -> list[Claim]:
        """Sets the label value of each group, and returns the claims that these values require."""
        unassigned = []
        for group in groups:
            value = self._find_owned_value(group)
            if value is None:
                unassigned.append(group)
            group.label_value = value or ""
            await pacer.record_work(_LOOKUP_COST_US if value == "" else _CLAIM_COST_US)
        if not unassigned:
            return []
        # The time of the owner's last sample in each series, in the store and in this request.
        stored_ms = await self._read_last_times(unassigned, pacer)
        request_ms: dict[Labels, int] = {}
        for group in groups:
            for series in group.series_with(group.label_value):
                owner = self._machine.state.owners.get(series)
                if owner and owner.stream == group.stream.id:
                    request_ms[series] = group.last_ms
            await pacer.record_work(_LOOKUP_COST_US)
        return await self._plan_claims(unassigned, stored_ms, request_ms, pacer)

    async def _plan_claims(
        self,
        unassigned: Sequence[StreamPoints],
        stored_ms: Mapping[Labels, int],
        request_ms: Mapping[Labels, int],
        pacer: CooperativeYielder,
    ) -> list[Claim]:
        """Gives each group the first label value whose series it can claim, and returns the claims."""
        claims = list[Claim]()
        claimed = dict[Labels, int]()  # The stream to which this request has assigned each series.
        planned = Counter[str]()
        for group in unassigned:
            stream = group.stream
            for value in stream.label_values():
                candidate = group.series_with(value)
                group.label_value = value
                others = dict(_other_owners(self._machine.state.owners, candidate, stream))
                is_taken_in_request = any(claimed.get(series, stream.id) != stream.id for series in candidate)
                if is_taken_in_request:
                    continue
                can_replace_all = all(
                    _can_replace(group, owner, stored_ms.get(series, 0), request_ms.get(series, -1))
                    for series, owner in others.items()
                )
                if not can_replace_all:
                    continue
                claimed |= dict.fromkeys(candidate, stream.id)
                if self._writer.admit(candidate[0], group.last_ms, planned):
                    owner = Owner(stream.id, stream.instrument, group.last_ms, is_successor=bool(others))
                    claims.append(Claim(candidate, owner, [other.stream for other in others.values()]))
                break
            await pacer.record_work(_CLAIM_COST_US)
        return claims

    def _find_owned_value(self, group: StreamPoints) -> str | None:
        """Returns the value of STREAM_LABEL with which a stream owns all its series, or None."""
        owners = self._machine.state.owners
        stream = group.stream
        if len(group.series) == 1:
            owner = owners.get(group.series[0])
            if owner and owner.stream == stream.id:
                return ""  # The usual case needs no other label values.
        for value in stream.label_values():
            series_owners = map(owners.get, group.series_with(value))
            if all(owner and owner.stream == stream.id for owner in series_owners):
                return value
        return None

    async def _read_last_times(self, groups: Sequence[StreamPoints], pacer: CooperativeYielder) -> dict[Labels, int]:
        """Returns the time of the last recent sample of each series that `groups` can use and another stream owns."""
        contested: dict[int, Labels] = {}
        for group in groups:
            state = self._machine.state
            if any(labels in state.owners for labels in group.series):
                for value in group.stream.label_values():
                    for series, _ in _other_owners(state.owners, group.series_with(value), group.stream):
                        contested[state.series.ids.get(series, 0)] = series
            await pacer.record_work(_CLAIM_COST_US)
        last_ms = {}
        earliest_ms = min(group.first_ms for group in groups)
        earliest_ms = max(earliest_ms, self._writer.oldest_ms())
        start_ms = min(earliest_ms, TIME_MS_MAX) - IDLE_MS
        async for run in self._reader.read_series(np.fromiter(contested, np.int64), start_ms, TIME_MS_MAX):
            offsets = run.offsets
            times_ms = run.times_ms
            for row in np.flatnonzero(np.diff(offsets)).tolist():
                series = contested[int(run.ids[row])]
                last_index = offsets[row + 1] - 1
                last_ms[series] = int(times_ms[last_index])
        return last_ms


def _add_label(labels: Labels, value: str) -> Labels:
    return make_labels([*labels, (STREAM_LABEL, value)])


def _other_owners(
    owners: Mapping[Labels, Owner], series: Sequence[Labels], stream: Stream
) -> Iterator[tuple[Labels, Owner]]:
    for labels in series:
        owner = owners.get(labels)
        if owner and owner.stream != stream.id:
            yield labels, owner


def _can_replace(group: StreamPoints, owner: Owner, stored_ms: int, request_ms: int) -> bool:
    """Returns whether the owner of a series has ended, so that the stream of `group` continues the series.

    `stored_ms` and `request_ms` are the times of the owner's last sample in the store, and in this request or -1.
    """
    last_ms = max(owner.claimed_ms, stored_ms, request_ms)
    if group.first_ms > last_ms + IDLE_MS:
        return True
    is_same_instrument = group.stream.instrument == owner.instrument
    has_started_after_owner = last_ms < group.start_ms < group.first_ms
    if is_same_instrument and has_started_after_owner:
        return True
    # A start time can be missing, or be that of the host. If the replaced stream has not ended, its next point finds a
    # recent claim and gets STREAM_LABEL.
    is_claim_old = last_ms >= owner.claimed_ms + LOOKBACK_MS
    is_replaceable = is_claim_old or (is_same_instrument and not owner.is_successor)
    is_owner_in_request = request_ms >= 0
    follows_owner = group.first_ms > last_ms and not is_owner_in_request
    return is_replaceable and follows_owner and not group.label_value
