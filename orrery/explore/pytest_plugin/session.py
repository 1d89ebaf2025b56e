"""Runs tests on Orrery's instructions, and reports when each test's body starts and ends."""

from __future__ import annotations

import faulthandler
import gc
import inspect
import os
import re
import signal
import sys
import threading
import traceback
import unittest
import warnings
from collections.abc import Container, Generator, Hashable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from os import getpid  # A test may replace `os.getpid`.
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from .calls import CallRecorder
from .connection import STACKS_SIGNAL, Connection
from .failures import describe_errors, describe_failure
from .log_checks import mark_logger_mocks
from .logged_errors import LoggedErrors, record_logged_errors
from .origins import Origin, record_application_threads, record_origins
from .tasks import inspect_tasks, report_unhandled_task_errors
from .twin import Experiment

_MODULES_WITH_IDLE_THREADS = ("_pytest.", "pytest_rerunfailures", "pytest_retry", "tqdm.")
_DURATION = re.compile(r"(?i)elapsed|duration|\btook\b|\b(?:monotonic|perf_counter|time)\(\)")


class _Session:
    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._records_origins = False
        self._keeps_tracer = False
        """Whether the tests run under another trace function that must stay in place, such as that of coverage.py."""

    @pytest.hookimpl(optionalhook=True, tryfirst=True)
    def pytest_timeout_set_timer(self) -> bool:
        """Turns off pytest-timeout, whose limits do not allow for a delay or a retry, and would end a hang's replay."""
        self._connection.send("time-limit")
        return True

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool:
        """Runs a test once, in place of the plugins that repeat a failed test or move it to another process."""
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        runtestprotocol(item, nextitem=nextitem)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Iterator[None]:
        case: Any = getattr(item, "cls", None)
        is_unittest_case = bool(case) and issubclass(case, unittest.TestCase)
        has_standard_runner = is_unittest_case and case.run.__module__.startswith("unittest.")
        if not has_standard_runner:
            with self._body(item):
                yield
            return
        call_method = case._callTestMethod  # pytest's call phase includes `setUp` and `tearDown`.

        def call_as_body(instance: object, method: object) -> None:
            __tracebackhide__ = True
            body = self._body(item)  # `with` would assign `__traceback__`, which a frozen dataclass rejects.
            body.__enter__()
            try:
                call_method(instance, method)
            finally:
                body.__exit__(None, None, None)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(case, "_callTestMethod", call_as_body)
            yield

    @contextmanager
    def _body(self, item: pytest.Item) -> Iterator[None]:
        if _asserts_duration(item):
            self._connection.send("time-limit")
        response = self._connection.call("body-start")
        instruction = response.get("experiment")
        function = response.get("sender")
        is_awaited = True
        recorder = CallRecorder(item)
        pid = getpid()

        def report_sender(origin: Origin) -> None:
            nonlocal is_awaited
            if getpid() != pid:
                self._connection.append(response["fork_origins_path"], origin)
                return
            if not function:
                return
            self._connection.send("origin", origin=origin)
            if is_awaited and function in (origin.sender.function, origin.sender.outer_function):
                is_awaited = False
                self._connection.call("sender", port=origin.port)

        with ExitStack() as stack:
            origins: list[Origin] = []
            if self._records_origins or function:
                origins = stack.enter_context(record_origins(item, report_sender))
            if self._records_origins and not self._keeps_tracer:
                stack.enter_context(recorder.recording())
            elif instruction:
                stack.enter_context(Experiment(item, self._connection, instruction).tracing())
            try:
                yield
            finally:
                if getpid() != pid:  # A fork of the test has called `sys.exit`.
                    os._exit(0)
                calls = None if self._keeps_tracer else recorder.calls
                self._connection.call(
                    "body-end", origins=origins, calls=calls, sends=recorder.sends, has_sleep=recorder.has_sleep
                )


class Replaying(_Session):
    """The plugin of `orrery run --fault`. pytest runs the tests and prints the results as usual."""

    def __init__(self, connection: Connection, test: str) -> None:
        super().__init__(connection)
        self._test = test

    def pytest_enter_pdb(self) -> None:
        self._connection.send("debugger")

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        if self._test:
            config.hook.pytest_deselected(items=[item for item in items if item.nodeid != self._test])
            items[:] = [item for item in items if item.nodeid == self._test]


class Exploring(_Session):
    """The plugin of `orrery explore`."""

    def __init__(self, connection: Connection, stacks_path: str, data_dir: str) -> None:
        super().__init__(connection)
        self.data_dir = data_dir
        self._body_pid = 0
        """The process in which a test's body is running, or 0."""
        self.served_data_dir: str | None = None
        """The directory of the cluster that `orrery.testing.plugin` uses through this object. None outside a fork."""
        self._collection_errors: list[str] = []
        self._logged: LoggedErrors | None = None
        self._application_threads: Container[threading.Thread] = ()
        self._stacks = os.open(stacks_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)

    def describe_cluster(self) -> Any:
        return self._connection.call("describe", environment=dict(os.environ))["description"]

    def request_controller(self, operation: str, **arguments: object) -> Any:
        return self._connection.call("controller", operation=operation, arguments=arguments)["result"]

    def read_log(self) -> None:
        """Makes Orrery read the request log. `orrery.testing` calls it when a test ends or starts nodes."""
        if getpid() == self._body_pid:
            self._connection.call("read-log")

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._collection_errors.append(report.nodeid)

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
        outcome = yield
        report = outcome.get_result()
        if report.failed:
            error = call.excinfo.value if call.excinfo else None
            logged = self._logged.read() if self._logged else []
            self._connection.send("failure", failure={**describe_failure(item, report, error), "logged": logged})

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        is_subtest = hasattr(report, "context")
        if report.skipped and not is_subtest:
            self._connection.send("skip")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        config = session.config
        items = {item.nodeid: item for item in session.items}
        config.pluginmanager.set_blocked("lfplugin")  # `--last-failed` must not remember the reruns.
        signal.signal(STACKS_SIGNAL, self._report_tasks)
        faulthandler.register(STACKS_SIGNAL, self._stacks, all_threads=True, chain=True)
        tests = [] if config.option.collectonly else [[name, str(item.path)] for name, item in items.items()]
        has_application_threads = any(map(_is_thread_of_application, threading.enumerate()))
        instruction = self._connection.call(
            "collected",
            tests=tests,
            errors=self._collection_errors,
            root_dir=str(config.rootpath),
            working_dir=str(config.invocation_params.dir),
            arguments=list(map(str, config.invocation_params.args)),
            paths=list(map(str, config.option.file_or_dir)),
            can_fork=not has_application_threads,
        )
        while instruction:
            chosen = [items[name] for name in instruction["tests"]]
            self._records_origins = instruction["records_origins"]
            # A later step of the command may check the coverage of the whole suite.
            self._keeps_tracer = instruction["is_whole_suite"] and sys.gettrace() is not None
            if not instruction["forks"]:
                self._run_tests(chosen)
                break
            exit_code = self._run_in_fork(chosen)
            instruction = self._connection.call("exited", code=exit_code)
        if not instruction.get("is_whole_suite"):
            session.testsfailed += 1  # `pytest && NEXT_STEP` must not continue.
        return True

    def _run_in_fork(self, items: list[pytest.Item]) -> int:
        """Runs tests in a child process, and ends what they leave running. Returns the child's exit code."""
        _flush_output()
        gc.freeze()  # A collection in the child would copy all pages.
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # Python 3.12 warns about native threads. The first run shows any harm.
            pid = os.fork()
        if pid == 0:
            try:
                os.setpgid(0, 0)
                self.served_data_dir = self.data_dir
                self._run_tests(items)
                _flush_output()
                os._exit(0)
            except BaseException:  # noqa: BLE001 - the child must not return into pytest
                traceback.print_exc()
            finally:
                os._exit(1)
        _, status = os.waitpid(pid, 0)
        with suppress(OSError):
            os.killpg(pid, signal.SIGKILL)
        return -os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)

    def _run_tests(self, items: list[pytest.Item]) -> None:
        for item, next_item in zip(items, [*items[1:], None]):
            self._connection.send("test-start", pid=getpid())
            threads = record_application_threads(item)
            with mark_logger_mocks(), record_logged_errors() as self._logged, threads as self._application_threads:
                item.config.hook.pytest_runtest_protocol(item=item, nextitem=next_item)
            self._connection.send("test-end")

    def _report_error(self, error: BaseException, thread: threading.Thread | None = None) -> None:
        if getpid() == self._body_pid:
            is_hashable = isinstance(thread, Hashable)
            is_of_application = is_hashable and thread in self._application_threads
            self._connection.send("thread-error", errors=describe_errors([error]), is_of_application=is_of_application)

    def _report_tasks(self, *_: object) -> None:
        errors, stacks = inspect_tasks()
        self._connection.send("tasks", errors=describe_errors(errors), stacks=stacks)

    @contextmanager
    def _body(self, item: pytest.Item) -> Iterator[None]:
        previous = threading.excepthook

        def report_thread_error(arguments: Any) -> None:
            if arguments.exc_value is not None:
                with suppress(Exception):  # pytest's hook must still get the error.
                    self._report_error(arguments.exc_value, arguments.thread)
            previous(arguments)

        threading.excepthook = report_thread_error
        self._body_pid = getpid()
        try:
            with report_unhandled_task_errors(self._report_error), super()._body(item):
                yield
        finally:
            self._body_pid = 0
            if threading.excepthook is report_thread_error:  # The test's own hook lasts until its teardown.
                threading.excepthook = previous


def _asserts_duration(item: Any) -> bool:
    """Returns whether the test function has an assertion with an upper bound on the elapsed time."""
    try:
        lines = inspect.getsource(item.function).splitlines()
    except Exception:  # noqa: BLE001 - the item has no function, or a fake file system hides its source
        return False
    for line in lines:
        statement = line.strip()
        smaller_side = ""
        if statement.startswith("assert "):
            smaller_side, _, _ = statement.rpartition("<")
        elif statement.startswith("self.assertLess"):
            smaller_side, _, _ = statement.partition(",")
        if _DURATION.search(smaller_side):
            return True
    return False


def _is_thread_of_application(thread: threading.Thread) -> bool:
    """Returns whether a fork would lack a thread that the tests may need. Some plugins have threads of their own."""
    target = getattr(thread, "_target", None) or type(thread)
    module = getattr(target, "__module__", "")
    return thread is not threading.main_thread() and not str(module).startswith(_MODULES_WITH_IDLE_THREADS)


def _flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
