"""Writes to one item: the form that the Raft log stores, its evaluation, and its return values."""

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from services.documents.expressions.evaluation import UPDATE_TOO_LARGE, apply_update, matches, project
from services.documents.expressions.program import Action, Program, Step, conjuncts, join, path_step
from services.documents.model.errors import RequestError, invalid
from services.documents.model.items import decode_item, encode_item, is_oversized, raw_item
from services.documents.model.tables import Table, check_index_keys

CONDITION_FAILED = "ConditionalCheckFailedException"
_WEAK_CONDITIONS = ("<", "<=", ">", ">=", "BETWEEN", "attribute_exists", "attribute_type")


class Write(Struct, frozen=True, array_like=True, omit_defaults=True):
    """A put, insert, update, delete or check of the item at a storage key. The Raft log stores the fields in order."""

    kind: str
    key: bytes
    item: bytes = b""
    """The stored form of the new item for a put or insert, and of the key attributes for the other kinds."""
    condition: Program = ()
    actions: tuple[Action, ...] = ()
    return_values: str = "NONE"
    return_old_on_failure: bool = False


def evaluate(write: Write, table: Table, old: bytes | None) -> bytes | RequestError | None:
    """Returns the stored item after the write, None if there is no item afterwards, or the error that rejects it.

    The function is deterministic and does not raise. If the write changes nothing, the result equals `old`.
    """
    needs_attributes = write.condition or write.kind == "update"
    before = decode_item(old) if old is not None and needs_attributes else {}
    if write.condition and not matches(write.condition, before):
        fields = {"Item": before} if write.return_old_on_failure and before else None
        return RequestError(CONDITION_FAILED, "The conditional request failed", fields)
    if write.kind == "check":
        return old
    if write.kind == "delete":
        return None
    if write.kind == "insert" and old is not None:
        return RequestError("DuplicateItemException", "Duplicate primary key exists in table")
    if write.kind != "update":
        return write.item
    try:
        after = apply_update(write.actions, before or decode_item(write.item))
        changed = {name: value for name, value in after.items() if before.get(name) != value}
        check_index_keys(table, changed)
    except RequestError as error:
        return error
    if after == before:
        return old
    new = encode_item(after)
    return invalid(UPDATE_TOO_LARGE) if is_oversized(new) else new


def skips_missing_item(write: Write) -> bool:
    """Returns whether the write only removes data and its condition accepts a missing item, which must stay missing.

    `evaluate` would create the item, and its results must not change while logs contain such writes. The proposer
    therefore sends `if_present(write)`.
    """
    if not write.actions:
        return False
    only_removes = all(action.op in ("REMOVE", "DELETE") for action in write.actions)
    return only_removes and matches(write.condition, {})


def is_idempotent(write: Write) -> bool:
    """Returns False if a repetition of the write can change the item again, as that of an increment does."""
    written = {action.path[0] for action in write.actions}

    def reads_written(program: Program) -> bool:
        return any(step.path and step.path[0] in written for step in program)

    def accumulates(action: Action) -> bool:
        if action.op == "SET":
            combines_values = any(step.op in ("+", "-", "list_append") for step in action.operand)
            return combines_values and reads_written(action.operand)
        if action.op == "ADD":
            return any(step.value and ("N" in step.value or "L" in step.value) for step in action.operand)
        return action.op == "REMOVE" and isinstance(action.path[-1], int)

    # A condition rejects the repetition only if the write can make it false. A bound, such as `stock >= :n`, need not.
    guards = (part for part in conjuncts(write.condition) if part[-1].op not in _WEAK_CONDITIONS)
    if not any(map(accumulates, write.actions)):
        return True
    return any(map(reads_written, guards))


def if_present(write: Write, table: Table) -> Write:
    """Returns the write with the added condition that its item exists. A failure returns the item, if there is one."""
    exists = (path_step(table.partition[0].name), Step("attribute_exists", 1))
    condition = join("AND", [write.condition, exists]) if write.condition else exists
    return replace(write, condition=condition, return_old_on_failure=True)


def check_missing(write: Write, table: Table) -> Write:
    """Returns a check that the write's item does not exist. A failure returns the item."""
    condition = (path_step(table.partition[0].name), Step("attribute_not_exists", 1))
    return Write("check", write.key, write.item, condition, return_old_on_failure=True)


def found_no_item(error: RequestError | None) -> bool:
    """Returns whether the error of an `if_present` write means that the item is missing."""
    return error is not None and error.code == CONDITION_FAILED and "Item" not in error.fields


def client_error(write: Write, error: RequestError) -> RequestError:
    """Returns the error of a write, without the item unless the client asked for it."""
    is_unwanted = error.code == CONDITION_FAILED and not write.return_old_on_failure
    return RequestError(error.code, error.message) if is_unwanted else error


def returned_attributes(write: Write, old: bytes | None, new: bytes | None) -> Any:
    """Returns the `Attributes` member of the response, or None if the response has none."""
    stored = old if write.return_values.endswith("OLD") else new
    if write.return_values == "NONE" or stored is None:
        return None
    if write.return_values.startswith("ALL"):
        return raw_item(stored)
    return project(decode_item(stored), [action.path for action in write.actions]) or None
