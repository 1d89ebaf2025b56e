"""Entry point of the checkers: checks a history against one named model, or against all applicable models.

A history may contain operations on several kinds of object, such as a store and locks. Each checker receives the
operations on its own kind, plus any unrecognized operations, which it rejects.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

from lab.checkers.history import History, Operation
from lab.checkers.kv import kv_subhistories
from lab.checkers.lease import check_leases
from lab.checkers.linearizability import Linearization, SearchBudget, linearize
from lab.checkers.list_append import check_list_append
from lab.checkers.lock import check_locks
from lab.checkers.log import check_partition_logs
from lab.checkers.model_interface import ModelMismatch, SubHistory
from lab.checkers.models import MODELS
from lab.checkers.registers import register_subhistories
from lab.checkers.revision_order import is_linearizable_by_revision, observed_revisions
from lab.checkers.revisions import check_revisions, reported_revisions
from lab.checkers.shrink import build_linearizability_anomaly, shrink_subhistory, shrink_to_failing_prefix
from lab.checkers.verdict import Anomaly, CheckLimits, Verdict
from lab.checkers.watch import check_watches

_SUBHISTORIES_SHRUNK_MAX = 3
"""Maximum number of failing sub-histories to shrink. The others are reported as their shortest failing prefix."""

_OPERATIONS_BY_OBJECT_KIND: Mapping[str, Sequence[str]] = {
    "register": ("read", "write"),
    "store": ("put", "get", "delete", "watch"),
    "log": ("send", "poll", "drain", "assign"),
    "lock": ("acquire", "renew", "fenced-write", "release"),
    "lease": ("grant", "attach", "keepalive", "revoke", "look"),
}
"""Operation names by kind of object, except for `txn` and `cas`, which several kinds share."""
_OBJECT_OF_OPERATION = {name: kind for kind, names in _OPERATIONS_BY_OBJECT_KIND.items() for name in names}
_OBJECT_OF_MODEL = {"cas-register": "register", "kv": "store", "watch": "store"}
"""The kind of object that each model checks, if it differs from the model's name."""


def check_history(
    model: str, history: History, limits: CheckLimits | None = None, monotonic_s: Callable[[], float] = time.monotonic
) -> Verdict:
    """Checks a history. Raises ModelMismatch if it does not fit the model, and ValueError for an unknown model."""
    limits = limits or CheckLimits()
    started_s = monotonic_s()
    history = _filter_by_object_kind(_OBJECT_OF_MODEL.get(model, model), history)
    if model in ("register", "cas-register"):
        problems = register_subhistories(history, with_cas=model == "cas-register")
        verdict = _check_linearizability(model, problems, [], limits, monotonic_s)
    elif model == "kv":
        revisions = observed_revisions(history)
        anomalies = check_revisions(reported_revisions(history))
        verdict = _check_linearizability(
            model,
            kv_subhistories(history),
            anomalies,
            limits,
            monotonic_s,
            lambda problem: is_linearizable_by_revision(problem, revisions),
        )
    elif model == "list-append":
        verdict = check_list_append(history, limits)
    elif model == "log":
        verdict = check_partition_logs(history, limits)
    elif model == "watch":
        verdict = check_watches(history, limits)
    elif model == "lock":
        verdict = check_locks(history, limits)
    elif model == "lease":
        verdict = check_leases(history, limits)
    else:
        raise ValueError(f"unknown model {model!r}; the models are {', '.join(MODELS)}")
    return replace(verdict, elapsed_s=monotonic_s() - started_s)


def check_all_models(
    history: History, limits: CheckLimits, monotonic_s: Callable[[], float] = time.monotonic
) -> Iterator[Verdict]:
    """Yields the verdict of every applicable model. All models share one time limit. Raises ModelMismatch."""
    left_s = limits.seconds_max
    for model in applicable_models(history):
        verdict = check_history(model, history, replace(limits, seconds_max=left_s), monotonic_s)
        left_s -= verdict.elapsed_s
        yield verdict


def applicable_models(history: History) -> list[str]:
    """Returns the models that apply to the history, in the order of MODELS. Empty if no operation is recognized."""
    names: dict[str | None, set[str]] = {}
    for operation, kind in zip(history.operations, _object_kinds(history), strict=True):
        names.setdefault(kind, set()).add(operation.f)
    names.pop(None, None)
    models = {kind for kind in names if kind not in ("register", "store")}
    if "register" in names:
        models.add("cas-register" if "cas" in names["register"] else "register")
    store_operations = names.get("store", set())
    if "watch" in store_operations:
        models.add("watch")
    if store_operations - {"watch"}:
        models.add("kv")
    return [model for model in MODELS if model in models]


def _filter_by_object_kind(kind: str, history: History) -> History:
    """Drops the operations on other kinds of object. If none would remain, keeps all so that the checker
    rejects them.
    """
    kinds = _object_kinds(history)
    relevant = [
        operation
        for operation, object_kind in zip(history.operations, kinds, strict=True)
        if object_kind in (kind, None)
    ]
    return replace(history, operations=tuple(relevant)) if relevant else history


def _object_kinds(history: History) -> list[str | None]:
    """Returns the kind of object of each operation, or None for an unrecognized operation.

    Raises ModelMismatch if a `cas` could belong to either a store or a register.
    """
    kinds = [_accessed_object_kind(operation) for operation in history.operations]
    cas_kinds = [kind for kind in ("store", "register") if kind in kinds] or ["register"]
    for index, operation in enumerate(history.operations):
        if operation.f == "cas":
            if len(cas_kinds) > 1:
                raise ModelMismatch(
                    operation, "ambiguous between a store and a register; record the two in separate histories"
                )
            kinds[index] = cas_kinds[0]
    return kinds


def _accessed_object_kind(operation: Operation) -> str | None:
    if operation.f != "txn":
        return _OBJECT_OF_OPERATION.get(operation.f)
    if not isinstance(operation.input, list):
        return "store"
    is_of_log = any(isinstance(step, list) and step[:1] in (["send"], ["poll"]) for step in operation.input)
    return "log" if is_of_log else "list-append"


def _check_linearizability(
    model: str,
    problems: Sequence[SubHistory],
    anomalies: list[Anomaly],
    limits: CheckLimits,
    monotonic_s: Callable[[], float],
    passes_fast_path: Callable[[SubHistory], bool] = lambda problem: False,
) -> Verdict:
    budget = SearchBudget(limits, monotonic_s)
    operations = sum(len(problem.items) for problem in problems)
    completed_count = sum(not item.pending for problem in problems for item in problem.items)
    failed: list[SubHistory] = []
    unknown: list[tuple[SubHistory, Linearization]] = []
    # Check short sub-histories first, so that most are done if time runs out.
    for problem in sorted(problems, key=lambda problem: len(problem.items)):
        if passes_fast_path(problem):
            continue
        result = linearize(problem, budget)
        if result.answer == "no":
            failed.append(problem)
        elif result.answer == "unknown":
            unknown.append((problem, result))
    if failed or anomalies:
        summary = _summarize_failures(len(failed), len(problems), contradictions=len(anomalies))
        for index, problem in enumerate(failed[: limits.anomalies_max]):
            shrink = shrink_subhistory if index < _SUBHISTORIES_SHRUNK_MAX else shrink_to_failing_prefix
            shrunk, linearization = shrink(problem, budget)
            anomalies.append(build_linearizability_anomaly(shrunk, linearization))
        anomalies.sort(key=lambda anomaly: len(anomaly.operations))
        return Verdict(
            "no", model, summary, operations, budget.steps, anomalies=tuple(anomalies[: limits.anomalies_max])
        )
    if unknown:
        problem, result = unknown[0]
        summary = f"gave up on {len(unknown)} of {len(problems)} parts: {result.reason} ({problem.name})"
        return Verdict("unknown", model, summary, operations, budget.steps)
    if not completed_count:
        return Verdict("unknown", model, "nothing to check: no operation completed", operations)
    parts_text = "one part" if len(problems) == 1 else f"{len(problems)} parts"
    return Verdict("yes", model, f"linearizable: {operations} operations in {parts_text}", operations, budget.steps)


def _summarize_failures(failed_parts: int, total_parts: int, *, contradictions: int) -> str:
    clauses = []
    if failed_parts:
        clauses.append(f"not linearizable in {failed_parts} of {total_parts} parts")
    if contradictions:
        counted = "a contradiction" if contradictions == 1 else f"{contradictions} contradictions"
        clauses.append(f"{counted} between the store's revisions")
    return "; ".join(clauses)
