"""Recognizes a failed assertion about logging. A correct retry often logs another message."""

from __future__ import annotations

import ast
import linecache
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from unittest import mock

import pytest

from .patches import observe_calls

_MARK = "_orrery_replaces_logger"


@contextmanager
def mark_logger_mocks() -> Iterator[None]:
    """Marks the mocks that `mock.patch` puts in place of a logger or its method. The patch ends before the report."""

    def mark(patcher: object, new: object) -> None:
        replaced = (getattr(patcher, "target", None), getattr(patcher, "temp_original", None))
        if issubclass(type(new), mock.NonCallableMock) and any(issubclass(type(e), logging.Logger) for e in replaced):
            vars(new)[_MARK] = True

    with observe_calls(mock._patch, "__enter__", after=mark):
        yield


def checks_only_logs(frame: FrameType, line: int) -> bool:
    """Returns whether a line's assertion reads captured logs or a logger's mock, and no other variable.

    A retry only adds messages. A missing one shows that some work was not done, so its assertion does not count.
    """
    try:
        tree = ast.parse("".join(linecache.getlines(frame.f_code.co_filename)))
    except (SyntaxError, ValueError):
        return False
    checked: list[ast.AST] = []
    expects_message = False
    for node in ast.walk(tree):
        if not isinstance(node, (ast.Assert, ast.Expr)) or not node.lineno <= line <= (node.end_lineno or 0):
            continue
        if isinstance(node, ast.Assert):
            checked = [node.test]  # Its message may quote the log for any failure.
            expects_message = isinstance(node.test, ast.Compare) and isinstance(node.test.ops[0], ast.In)
        elif isinstance(node.value, ast.Call):
            call = node.value
            method = call.func
            expects_message = getattr(method, "attr", "") in ("assertIn", "assert_called", "assert_any_call")
            is_unittest = isinstance(method, ast.Attribute) and getattr(method.value, "id", "") == "self"
            if is_unittest:
                operand_count = 2 if _has_two_operands(method) else 1
                checked = list(call.args[:operand_count])
            else:
                checked = [call]
    nodes = [each for node in checked for each in ast.walk(node)]
    if any(isinstance(each, ast.BoolOp) for each in nodes) or expects_message:
        return False
    names = [each.id for each in nodes if isinstance(each, ast.Name)]
    constants = {name for name, value in frame.f_globals.items() if name.isupper() and type(value) in (int, str)}
    scope = {name: value for name, value in frame.f_globals.items() if name not in {*constants, "logging", "re"}}
    scope.update(frame.f_locals)
    variables = [scope[name] for name in names if name in scope]
    return bool(variables) and all(map(_holds_logs, variables))


def _has_two_operands(method: ast.AST) -> bool:
    return getattr(method, "attr", "").endswith(("Equal", "In"))


def _holds_logs(value: object) -> bool:
    kind = type(value)
    if issubclass(kind, mock.NonCallableMock):
        return _MARK in vars(value)
    return kind is pytest.LogCaptureFixture or kind.__name__ == "_LoggingWatcher"  # The result of `assertLogs`
