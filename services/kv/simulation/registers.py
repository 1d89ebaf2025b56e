"""Register clients: puts, gets, deletes, compare-and-swap, multi-key transactions and prefix operations.

Every write has a unique value, so each read identifies the call that wrote it. A put is not idempotent: applying it
twice creates a second revision, which the checkers see. This verifies that puts proposed again after a leader change
are applied only once.
"""

import asyncio
import itertools
import random
from dataclasses import dataclass
from typing import Any

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest
from lab.checkers.history import Json
from services.kv.simulation import etcd
from services.kv.simulation.member_channels import MemberChannels
from services.kv.simulation.recording import CallResult, RecordedClient
from services.kv.simulation.workload_mix import WorkloadMix

PREFIX = "r/"
INDETERMINATE_CALLS_MAX = 6
"""Number of indeterminate calls after which a key group is retired. Each can double the checker's search."""
UPDATE_ATTEMPTS_MAX = 4


@dataclass(slots=True)
class KeyGroup:
    """A group of keys. Each transaction or prefix operation of the workload accesses only one group."""

    prefix: str
    keys: tuple[str, ...]
    operations: int = 0
    lost: int = 0
    """The number of calls with an indeterminate outcome, other than gets."""


class KeyGroups:
    """The sets of keys that a run's clients operate on. Each set is replaced after a number of operations."""

    def __init__(self, mix: WorkloadMix, prefix: str = PREFIX) -> None:
        self._mix = mix
        self._prefix = prefix
        self._generations = itertools.count()
        self._current = [self._new_group() for _ in range(mix.groups)]
        self.all = list(self._current)
        """All key groups of the run, including those that clients no longer use."""

    def pick(self, source: random.Random) -> KeyGroup:
        place = source.randrange(len(self._current))
        group = self._current[place]
        if group.operations >= self._mix.group_operations_max or group.lost >= INDETERMINATE_CALLS_MAX:
            group = self._current[place] = self._new_group()
            self.all.append(group)
        group.operations += 1
        return group

    def _new_group(self) -> KeyGroup:
        prefix = f"{self._prefix}{next(self._generations)}/"
        return KeyGroup(prefix, tuple(f"{prefix}{place}" for place in range(self._mix.group_keys)))


class RegisterClient:
    """One client process. It finishes its current call and stops when `stopping` is set."""

    def __init__(
        self,
        process: RecordedClient,
        access: MemberChannels,
        groups: KeyGroups,
        mix: WorkloadMix,
        source: random.Random,
        stopping: asyncio.Event,
    ) -> None:
        self._process = process
        self._access = access
        self._groups = groups
        self._mix = mix
        self._source = source
        self._stopping = stopping
        self._write_count = 0
        self._last_values: dict[str, str | None] = {}
        """The value that this client last read or wrote for each key; None if the key was absent."""

    async def run(self) -> None:
        names = list(self._mix.weights)
        weights = list(self._mix.weights.values())
        while not self._stopping.is_set():
            group = self._groups.pick(self._source)
            (name,) = self._source.choices(names, weights)
            await self._run_operation(name, group)
            await asyncio.sleep(self._source.uniform(0, 2 * self._mix.pause_s))

    async def read_key_group(self, group: KeyGroup) -> bool:
        """Reads all keys of a key group in one request. Returns whether it succeeded."""
        txn: Json = {"then": [["get", key] for key in group.keys]}
        result = await self._record_call(group, "txn", None, txn, whole=True)
        return result.outcome == "ok"

    async def put(self, group: KeyGroup) -> bool:
        """Writes a new value to a random key of the key group. Returns whether the write succeeded."""
        key = self._source.choice(group.keys)
        result = await self._record_call(group, "put", key, self._next_value())
        return result.outcome == "ok"

    async def _run_operation(self, name: str, group: KeyGroup) -> None:
        key = self._source.choice(group.keys)
        if name == "put":
            await self.put(group)
        elif name == "get":
            await self._record_call(group, "get", key, None)
        elif name == "delete":
            await self._record_call(group, "delete", key, None)
        elif name == "cas":
            await self._record_call(group, "cas", key, [self._last_values.get(key), self._next_value()])
        elif name == "update":
            await self._read_modify_write(group, key)
        elif name == "txn":
            await self._record_call(group, "txn", None, self._random_transaction(group))
        elif name == "get-prefix":
            await self.read_key_group(group)
        else:
            await self._record_call(group, "txn", None, {"then": [["delete", key] for key in group.keys]}, whole=True)

    async def _record_call(
        self, group: KeyGroup, function: str, key: str | None, value: Json, *, whole: bool = False
    ) -> CallResult:
        """Sends a request and records it in the history. With `whole`, a transaction is sent as a prefix request."""
        call = self._send_prefix_request(group, value) if whole else self._send_request(function, key, value)
        answer = await self._process.record_call(function, key, value, call)
        # An indeterminate read has no effect on the state.
        if answer.outcome == "info" and function != "get":
            group.lost += 1
        return answer

    async def _send_request(self, function: str, key: str | None, value: Any) -> Json:
        kv = self._access.kv
        if function == "txn":
            response = await kv.Txn(etcd.to_txn_request(value), timeout=self._access.timeout_s)
            return etcd.to_txn_result(response, versions=self._mix.tells_versions)
        assert key is not None
        name = key.encode()
        if function == "put":
            put = await kv.Put(PutRequest(key=name, value=str(value).encode()), timeout=self._access.timeout_s)
            self._last_values[key] = str(value)
            return {"revision": put.header.revision}
        if function == "get":
            read = await kv.Range(RangeRequest(key=name), timeout=self._access.timeout_s)
            pair = read.kvs[0] if read.kvs else None
            self._last_values[key] = None if pair is None else pair.value.decode()
            return etcd.to_get_result(pair, read.header.revision, versions=self._mix.tells_versions)
        if function == "delete":
            deletion = await kv.DeleteRange(DeleteRangeRequest(key=name), timeout=self._access.timeout_s)
            self._last_values[key] = None
            return {"deleted": deletion.deleted, "revision": deletion.header.revision}
        assert function == "cas"
        old, new = value
        txn = etcd.to_txn_request({"compare": [_unchanged_value_condition(key, old)], "then": [["put", key, new]]})
        swapped = await kv.Txn(txn, timeout=self._access.timeout_s)
        if swapped.succeeded:
            self._last_values[key] = str(new)
        return {"succeeded": swapped.succeeded, "revision": swapped.header.revision}

    async def _send_prefix_request(self, group: KeyGroup, value: Any) -> Json:
        """Reads or deletes a key group with one prefix request, and returns the result in transaction form."""
        kind, _ = value["then"][0]  # All operations are of the same kind.
        keys = etcd.prefix_range_request(group.prefix)
        versions = self._mix.tells_versions
        results: list[Json]
        if kind == "get":
            range_response = await self._access.kv.Range(keys, timeout=self._access.timeout_s)
            pairs_by_key = {pair.key.decode(): pair for pair in range_response.kvs}
            results = [etcd.to_get_result(pairs_by_key.get(key), None, versions=versions) for key in group.keys]
            return {"succeeded": True, "revision": range_response.header.revision, "results": results}
        deletion = await self._access.kv.DeleteRange(
            DeleteRangeRequest(key=keys.key, range_end=keys.range_end, prev_kv=True), timeout=self._access.timeout_s
        )
        deleted = {pair.key.decode() for pair in deletion.prev_kvs}
        results = [{"deleted": int(key in deleted)} for key in group.keys]
        return {"succeeded": True, "revision": deletion.header.revision, "results": results}

    async def _read_modify_write(self, group: KeyGroup, key: str) -> None:
        """Reads a key and writes it if it is unchanged, retrying on another member if the response is lost.

        This is how etcd clients apply a change exactly once: the comparison makes the retry harmless.
        """
        answer = await self._record_call(group, "get", key, None)
        if answer.outcome != "ok":
            return
        mod_revision = answer.value.get("mod_revision", 0)
        txn: Json = {
            "compare": [[key, "mod_revision", "=", mod_revision]],
            "then": [["put", key, self._next_value()]],
            "else": [["get", key]],
        }
        for _ in range(UPDATE_ATTEMPTS_MAX):
            answer = await self._record_call(group, "txn", None, txn)
            if answer.outcome == "ok" or self._stopping.is_set():
                return

    def _random_transaction(self, group: KeyGroup) -> dict[str, Json]:
        """Returns a random transaction on some of the keys, sometimes with a comparison."""
        source = self._source
        keys = source.sample(group.keys, source.randint(1, len(group.keys)))

        def steps() -> list[Json]:
            operations: list[Json] = []
            for key in keys:
                kind = source.choice(("put", "put", "get", "delete"))
                operations.append(["put", key, self._next_value()] if kind == "put" else [kind, key])
            return operations

        value: dict[str, Json] = {"then": steps()}
        if source.random() < 0.5:
            key = source.choice(keys)
            value["compare"] = [_unchanged_value_condition(key, self._last_values.get(key))]
            value["else"] = steps() if source.random() < 0.5 else []
        return value

    def _next_value(self) -> str:
        self._write_count += 1
        return f"{self._process.name}:{self._write_count}"


def _unchanged_value_condition(key: str, value: Json) -> list[Json]:
    """Returns a comparison that the key still has `value`. A missing key is compared by its create revision."""
    return [key, "create_revision", "=", 0] if value is None else [key, "value", "=", value]
