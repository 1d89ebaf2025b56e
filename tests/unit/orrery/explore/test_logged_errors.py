"""Tests the recording of the exceptions that the application logs."""

import logging
import os
import sys
from types import SimpleNamespace

from orrery.explore.pytest_plugin.logged_errors import record_logged_errors


def log_while_handling(log, message):
    try:
        raise ConnectionError(message)
    except ConnectionError:
        log("skipped")


def test_logged_exceptions_are_recorded_without_a_change_of_the_log(caplog):
    log = logging.getLogger("application")
    with caplog.at_level(logging.WARNING), record_logged_errors() as logged:
        log.error("failed: %s", ConnectionError("argument"))
        log.warning("failed", exc_info=ConnectionError("exc_info"))
        log_while_handling(log.info, "disabled")
        log_while_handling(log.debug, "debug")
        log_while_handling(logging.getLogger("urllib3.pool").info, "client")
        if not (pid := os.fork()):
            log_while_handling(log.info, "fork")
            os._exit(0)
        os.waitpid(pid, 0)
        assert [each["message"] for each in logged.read()] == ["argument", "exc_info", "disabled", "fork"]
    assert [record.pathname for record in caplog.records] == [__file__] * 2


class Loguru:
    """The part of loguru's logger that the plugin depends on. `_log` returns the caller that loguru would record."""

    _options = (None,)

    def _log(self, *_):
        return sys._getframe(2).f_code.co_name

    def debug(self, message):
        return self._log("DEBUG", message)

    def error(self, message, *args):
        return self._log("ERROR", message, args)


class Structlog:
    """The same part of structlog's logger."""

    def _process_event(self, *_):
        return sys._getframe(2).f_code.co_name

    def _proxy_to_logger(self, method_name, event=None, **event_kw):
        return self._process_event(method_name, event, event_kw)


def test_loguru_and_structlog_are_recorded_without_a_change_of_the_caller(monkeypatch, request):
    monkeypatch.setitem(sys.modules, "loguru._logger", SimpleNamespace(Logger=Loguru))
    monkeypatch.setitem(sys.modules, "structlog._base", SimpleNamespace(BoundLoggerBase=Structlog))
    client, handler = logging.Logger("urllib3"), logging.Handler()  # noqa: LOG001 - it must not outlast the test
    handler.emit = Loguru().error
    client.addHandler(handler)
    with record_logged_errors() as logged:
        log_while_handling(Loguru().error, "loguru")
        log_while_handling(Loguru().debug, "debug")
        log_while_handling(client.warning, "forwarded from a client")
        assert Loguru().error("failed: {}", ConnectionError("argument")) == request.node.name
        log_while_handling(Structlog()._proxy_to_logger, "structlog")
        assert Structlog()._proxy_to_logger("info", error=ConnectionError("field")) == request.node.name
        Structlog()._proxy_to_logger("debug", error=ConnectionError("debug"))
        assert [each["message"] for each in logged.read()] == ["loguru", "argument", "structlog", "field"]
