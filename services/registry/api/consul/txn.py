"""`/v1/txn`: applies a list of key-value operations atomically, or none of them if one fails."""

from base64 import b64decode
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from string import ascii_letters, digits
from typing import NamedTuple

from msgspec.structs import replace

from net.http import HttpError, Request, Response
from services.registry.api.consul.fields import Json, JsonFields, decode_list_body
from services.registry.api.consul.keyvalue import KEY, KeyValueHandler, check_key_size, entry_json
from services.registry.api.consul.query import ConsulQuery
from services.registry.api.consul.reads import JSON, LazyItems, encode_json
from services.registry.interface import OperationFailed, PermissionDenied
from services.registry.keyvalue import records
from services.registry.keyvalue.records import UNCOMMITTED, Entry
from services.registry.keyvalue.transaction import Transaction
from services.registry.store import CommitOutcome

OPERATIONS_MAX = 128
RESULTS_MAX = 100_000
"""The maximum number of entries that a transaction returns. They are collected without yielding to other requests."""
_WRITES = frozenset({"set", "cas", "lock", "unlock", "delete", "delete-cas", "delete-tree"})
_GETS = frozenset({"get", "get-or-empty", "get-tree"})
_CHECKS = frozenset({"check-index", "check-session", "check-not-exists"})
_BASE64_DIGITS = ascii_letters + digits + "+/"
_CATALOG_OPERATIONS = ("Node", "Service", "Check")


class Operation(NamedTuple):
    """One key-value operation of a transaction."""

    verb: str
    key: str
    value: bytes
    flags: int
    modify_index: int
    session: str


@dataclass(slots=True)
class _Outcome:
    results: list[tuple[str, Entry]] = field(default_factory=list)
    """The returned entries, each with the verb of its operation."""
    errors: list[Json] = field(default_factory=list)


class TxnHandler(KeyValueHandler):
    """Serves `/v1/txn`."""

    async def apply(self, http: Request, _: str, query: ConsulQuery) -> Response:
        operations = decode_operations(http.body)
        evaluate = partial(self._evaluate, operations)
        headers: Sequence[tuple[str, str]] = ()
        commit = None
        fields: dict[str, Json] = {"Errors": None}
        if any(operation.verb in _WRITES for operation in operations):
            self.check_scope(query)
            outcome, commit = await self.store.execute(evaluate)
        else:
            headers = await self.begin_read(query, None)
            outcome = evaluate(Transaction(self.replica))
            staleness = self.store.catalogue.staleness
            fields["Index"] = 0
            fields["LastContact"] = staleness.behind_ms * 1_000_000
            fields["KnownLeader"] = not staleness.is_stale
            fields["ConsistencyLevel"] = ""
        pretty = "pretty" in query
        if outcome.errors:
            fields["Errors"] = outcome.errors
            return Response(409, encode_json({"Results": None, **fields}, pretty=pretty), JSON, headers)
        results = outcome.results if commit is None else _committed_results(outcome.results, commit)
        after_results = b"," + encode_json(fields, pretty=False).removeprefix(b"{")

        def make() -> LazyItems:
            return LazyItems(self._result_items(results), enclosure=(b'{"Results":', after_results))

        return Response(200, await self.reading.uncached_body(make, pretty=pretty), JSON, headers)

    def _evaluate(self, operations: Sequence[Operation], transaction: Transaction) -> _Outcome:
        """Evaluates all operations. As in Consul, none runs unless all of them pass `_check`."""
        outcome = _Outcome()
        for step in (self._check, _execute):
            for position, operation in enumerate(operations):
                try:
                    outcome.results += [(operation.verb, entry) for entry in step(transaction, operation)]
                except (OperationFailed, PermissionDenied) as error:
                    outcome.errors.append({"OpIndex": position, "What": str(error)})
                if len(outcome.results) > RESULTS_MAX:
                    raise HttpError(413, f"Transaction returns more than {RESULTS_MAX} keys; use /v1/kv/?recurse")
            if outcome.errors:
                transaction.roll_back()
                return outcome
        written = (entry for _, entry in outcome.results if entry.modify_index == UNCOMMITTED)
        if any(transaction.get(entry.key) is None for entry in written):
            # The response needs a new index for a key that was created and deleted, but kv may see no change.
            transaction.put_record(records.INDEX, b"")
        return outcome

    def _check(self, transaction: Transaction, operation: Operation) -> Sequence[Entry]:
        """Checks an operation's key, grants and lock delay. Returns no entries."""
        verb = operation.verb
        key = operation.key
        if not key and verb not in ("delete-tree", "get-tree"):
            raise OperationFailed("Must provide key")
        if verb == "delete-tree":
            self.require_tree("write", key)
        elif verb in _WRITES:
            self.require("write", key, KEY)
        elif verb not in _GETS | _CHECKS:
            raise OperationFailed(f"unknown KV verb {_quote(verb)}")
        elif verb != "get-tree":
            self.require("read", key, KEY)
        if verb == "lock" and transaction.is_delayed(key):
            raise OperationFailed(f"failed to lock key {_quote(key)} due to lock delay")
        return ()

    def _result_items(self, results: Sequence[tuple[str, Entry]]) -> Iterator[dict[str, Json] | None]:
        for verb, entry in results:
            fields = entry_json(entry if verb in _GETS else replace(entry, value=b""))
            yield {"KV": fields} if self.allows("read", entry.key, KEY) else None


def _execute(transaction: Transaction, operation: Operation) -> Sequence[Entry]:
    """Executes an operation and returns its entries. Raises OperationFailed."""
    verb, key, value, flags, index, session = operation
    match verb:
        case "set":
            return [transaction.set(key, value, flags)]
        case "cas":
            entry = transaction.check_and_set(key, value, flags, index)
            failure = f"failed to set key {_quote(key)}, index is stale"
        case "lock":
            entry = transaction.lock(key, value, flags, session)
            failure = f"failed to lock key {_quote(key)}, lock is already held"
        case "unlock":
            entry = transaction.unlock(key, value, flags, session)
            failure = f"failed to unlock key {_quote(key)}, lock isn't held, or is held by another session"
        case "delete":
            transaction.delete(key)
            return []
        case "delete-cas":
            if not transaction.check_and_delete(key, index):
                raise OperationFailed(f"failed to delete key {_quote(key)}, index is stale")
            return []
        case "delete-tree":
            transaction.delete_tree(key)
            return []
        case "get-tree":
            return transaction.get_tree(key)
        case _:
            return _read_key(transaction, operation)
    if entry is None:
        raise OperationFailed(failure)
    return [entry]


def _read_key(transaction: Transaction, operation: Operation) -> Sequence[Entry]:
    """Executes an operation that reads or checks the entry of one key. Raises OperationFailed."""
    entry = transaction.get(operation.key)
    verb = operation.verb
    key = _quote(operation.key)
    if entry is None:
        if verb == "check-not-exists":
            return []
        if verb == "get-or-empty":
            return [Entry(operation.key, b"", operation.flags, 0, operation.session, 0, operation.modify_index)]
        context = "" if verb == "get" else f"failed to {verb.replace('-', ' ')}, "
        raise OperationFailed(f"{context}key {key} doesn't exist")
    if verb == "check-not-exists":
        raise OperationFailed(f"key {key} exists")
    if verb == "check-session" and entry.session != operation.session:
        sessions = f"{_quote(entry.session)} != {_quote(operation.session)}"
        raise OperationFailed(f"failed session check for key {key}, current session {sessions}")
    if verb == "check-index" and entry.modify_index != operation.modify_index:
        index = transaction.replica.keys_index + 1 if entry.modify_index == UNCOMMITTED else entry.modify_index
        indexes = f"{index} != {operation.modify_index}"
        raise OperationFailed(f"failed index check for key {key}, current modify index {indexes}")
    return [entry]


def _committed_results(results: Sequence[tuple[str, Entry]], commit: CommitOutcome) -> list[tuple[str, Entry]]:
    """Sets the indexes of written entries, and drops listed entries that were deleted just before the commit."""
    existing = {pair.key for response in commit.responses for pair in response.response_range.kvs}
    committed = []
    for verb, entry in results:
        if entry.modify_index == UNCOMMITTED:
            create_index = commit.revision if entry.create_index == UNCOMMITTED else entry.create_index
            committed.append((verb, replace(entry, create_index=create_index, modify_index=commit.revision)))
        elif verb != "get-tree" or records.KEYS + entry.key.encode() in existing:
            committed.append((verb, entry))
    return committed


def decode_operations(body: bytes) -> list[Operation]:
    """Decodes the body of a transaction. Raises HttpError."""
    try:
        items = decode_list_body(body, "TxnOp")
        if len(items) > OPERATIONS_MAX:
            raise HttpError(413, f"Transaction contains too many operations ({len(items)} > {OPERATIONS_MAX})")
        if any(name in item for item in items for name in _CATALOG_OPERATIONS):
            raise HttpError(501, "Orrery's transactions support only KV operations; use /v1/catalog/register")
        operations = (item.get_object("KV") for item in items)
        return [_decode_operation(fields) for fields in operations if fields is not None]
    except HttpError as error:
        raise HttpError(error.status, error.message.replace("Request decode failed", "Failed to parse body")) from None


def _decode_operation(fields: JsonFields) -> Operation:
    key = fields.get_string("Key")
    check_key_size(key)
    text = fields.get_string("Value").replace("\r", "").replace("\n", "")  # Go's decoder skips line breaks.
    try:
        value = b64decode(text, validate=True)
    except ValueError:
        position = len(text) - len(text.lstrip(_BASE64_DIGITS))
        raise HttpError(400, f"Failed to parse body: illegal base64 data at input byte {position}") from None
    flags = fields.get_unsigned("Flags")
    index = fields.get_unsigned("Index")
    return Operation(fields.get_string("Verb"), key, value, flags, index, fields.get_string("Session"))


def _quote(text: str) -> str:
    return encode_json(text, pretty=False).decode()
