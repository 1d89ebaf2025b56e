"""Leaderless replication with sloppy quorums, read repair and hinted handoff (DeCandia et al., "Dynamo", SOSP 2007)."""

import json
import os
import time
from contextlib import closing, suppress
from functools import reduce
from http.client import HTTPConnection, HTTPException

import msgspec

from examples.cart.cart import Change, describe
from examples.cart.replica import Replica
from examples.web import RequestError
from orrery_client import ClientError, Services
from orrery_client.crdt import SiblingSet
from orrery_client.hashing import POINTS, HashRing, ring_hash

WORKERS = ("cart-1", "cart-2", "cart-3")
RING = HashRing(dict.fromkeys(WORKERS, POINTS))
N = 2
"""The number of replicas of each cart."""
NAME_LENGTH_MAX = 200
TIMEOUT_S = 2.0
HANDOFF_INTERVAL_S = 1.0
EMPTY = SiblingSet()


def preference_list(name: str) -> list[str]:
    """Returns all workers in ring order. The first N own the cart, and the others are fallbacks."""
    return list(RING.iter_nodes_from(ring_hash(name.encode())))


class Store:
    def __init__(self, replica: Replica, services: Services) -> None:
        self._replica = replica
        self._services = services
        self._is_isolated = False
        self._counts = {"read_repairs": 0, "handoffs": 0}

    def get(self, name: str, r: int = 1) -> object:
        """Reads a cart, and sends the merged state to each owner whose copy was stale (read repair)."""
        copies = self._read(name, r)
        state = reduce(SiblingSet.merge, copies.values())
        for owner in preference_list(name)[:N]:
            if copies.get(owner, state) != state and self._replicate(owner, name, state):
                self._counts["read_repairs"] += 1
        return {**describe(state), "replicas": list(copies)}

    def update(self, name: str, action: str, value: str, quantity: int = 1, r: int = 1, w: int = 1) -> object:
        """Applies a change on the first reachable worker, and replicates the result until N workers have it."""
        change = msgspec.convert({"action": action, "value": value, "quantity": quantity}, Change)
        copies = self._read(name, r, w)
        first, state = self._apply(name, copies, change)
        stored = [first]
        for worker in dict.fromkeys([*copies, *preference_list(name)]):
            if len(stored) < N and worker not in stored and self._replicate(worker, name, state):
                stored.append(worker)
        if len(stored) < w:
            raise RequestError(504, f"only {len(stored)} of {w} required replicas stored the change; it was not undone")
        return {**describe(state), "replicas": stored}

    def hand_off(self) -> None:
        """Sends each hinted copy to its owners, and deletes it when all of them have stored it."""
        time.sleep(HANDOFF_INTERVAL_S)
        for name, data in self._replica.hints():
            state = SiblingSet.from_bytes(data)
            if sum(self._replicate(owner, name, state) for owner in preference_list(name)[:N]) == N:
                self._counts["handoffs"] += self._replica.delete_hint(name, data)

    def local_copy(self, name: str) -> object:
        """Returns this worker's copy of a cart without contacting other workers."""
        return {**describe(self._exchange(name, EMPTY, None)), "owners": preference_list(name)[:N]}

    def status(self) -> object:
        worker = self._replica.worker
        hints = len(self._replica.hints())
        return {"worker": worker, "pid": os.getpid(), "isolated": self._is_isolated, "hints": hints, **self._counts}

    def partition(self, isolated: bool) -> object:
        """Simulates a network partition: an isolated worker serves clients, but exchanges nothing with its peers."""
        self._is_isolated = isolated
        return self.status()

    def receive(self, worker: str, name: str, state: bytes, change: Change | None) -> object:
        """Handles a peer's `_send`. The name check detects a stale registration whose port has been reused."""
        if self._is_isolated or worker != self._replica.worker:
            raise RequestError(503, f"{worker} is not reachable at this address")
        return self._exchange(name, SiblingSet.from_bytes(state), change).to_bytes().hex()

    def _read(self, name: str, *quorums: int) -> dict[str, SiblingSet]:
        """Returns the copies on the first N reachable workers. Raises RequestError if they are fewer than a quorum."""
        if len(name) > NAME_LENGTH_MAX or not all(1 <= quorum <= N for quorum in quorums):
            raise RequestError(
                400, f"r and w must be 1 to {N}, and a cart name is limited to {NAME_LENGTH_MAX} characters"
            )
        copies: dict[str, SiblingSet] = {}
        for worker in preference_list(name):
            if len(copies) < N and (copy := self._send(worker, name, EMPTY, None)) is not None:
                copies[worker] = copy
        if len(copies) < max(quorums):
            raise RequestError(
                503, f"only {len(copies)} of {max(quorums)} required replicas responded; nothing was changed"
            )
        return copies

    def _apply(self, name: str, copies: dict[str, SiblingSet], change: Change) -> tuple[str, SiblingSet]:
        """Applies a change on the first worker in `copies` that has free space. Returns the worker and its state."""
        for worker in copies:
            try:
                state = self._send(worker, name, reduce(SiblingSet.merge, copies.values()), change)
            except RequestError as error:
                if error.status == 507:
                    continue
                raise
            if state is None:  # Applying the change on another worker could apply it twice.
                raise RequestError(504, f"{worker} did not confirm the change, which may still take effect")
            return worker, state
        raise RequestError(503, f"no free disk space on {' and '.join(copies)}; nothing was changed")

    def _replicate(self, worker: str, name: str, state: SiblingSet) -> bool:
        """Sends a state to a worker, and returns whether the worker has stored it."""
        return self._send(worker, name, state, None) is not None

    def _exchange(self, name: str, state: SiblingSet, change: Change | None) -> SiblingSet:
        return self._replica.exchange(name, state, change, self._replica.worker not in preference_list(name)[:N])

    def _send(self, worker: str, name: str, state: SiblingSet, change: Change | None) -> SiblingSet | None:
        """Calls `Replica.exchange` on a worker; an empty state only reads.

        Returns None if the worker fails or does not respond. Raises RequestError if it definitely rejected `change`.
        """
        try:
            if worker == self._replica.worker:
                return self._exchange(name, state, change)
            return self._request(worker, name, state, change)
        except RequestError as error:
            if change is not None and (error.status < 500 or error.status == 507):
                raise
            return None

    def _request(self, worker: str, name: str, state: SiblingSet, change: Change | None) -> SiblingSet | None:
        if self._is_isolated:
            return None
        body = msgspec.json.encode({"name": name, "state": state.to_bytes(), "change": change})
        with suppress(ClientError):
            for peer in self._services.find(worker):
                connection = HTTPConnection(peer.address, timeout=TIMEOUT_S)
                with suppress(OSError, HTTPException), closing(connection):
                    connection.request("POST", f"/replicas/{worker}", body)
                    response = connection.getresponse()
                    if response.status == 200:
                        return SiblingSet.from_bytes(bytes.fromhex(json.load(response)))
                    if change is not None and response.status != 503:  # After 503, try the worker's next address.
                        raise RequestError(response.status, json.load(response)["error"])
        return None
