"""Makes what session fixtures and Django's `setUpClass` write part of the state that resets restore.

`session_data.py` saves that data. This module is also part of the package in clients/pytest, so it must run on Python
3.8 and pytest 7.0.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from typing import TYPE_CHECKING, Any

import pytest

from orrery.testing.django_classes import SETUP_FIXTURE_PREFIX, ClassTransactions, can_share_setup

if TYPE_CHECKING:
    from orrery.testing.cluster import Cluster

_OWN_MODULES = (__name__.rpartition(".")[0] + ".", "_pytest.")


class SessionFixtures:
    """The pytest plugin of a session in which a test takes `clean_orrery`."""

    def __init__(
        self,
        find_cluster: Callable[[], Cluster | None],
        takes_reset: Callable[[pytest.Item], bool],
        reset: Callable[[Cluster], None],
        request: Callable[..., Any],
    ) -> None:
        """`find_cluster` returns None until the cluster has started. `request` sends an operation to its controller."""
        self._find_cluster = find_cluster
        self._takes_reset = takes_reset
        self._reset = reset
        self._request = request
        self.cluster: Cluster | None = None
        """The session's cluster, once its controller is recording the requests."""
        self._item: pytest.Item | None = None
        """The test that is being set up or is running. None during a teardown."""
        self._is_last_item = False
        self.has_had_reset = False
        """Whether the current test has had a reset, so that a session fixture must not cause another."""
        self._depth = 0
        """The number of session fixtures in progress. One can request another with `getfixturevalue`."""
        self._is_watching = False
        """Whether the controller attributes the requests to a session fixture."""
        self.saved_class: object = None
        """The current Django class, if its data has been saved."""
        self._transactions: ClassTransactions | None = None
        """The transactions of that class, as long as resets restore its data."""

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_protocol(self, nextitem: pytest.Item | None) -> Iterator[None]:
        self._is_last_item = nextitem is None
        yield

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> Iterator[None]:
        self._item = item
        self.has_had_reset = False
        yield

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self) -> None:
        self._item = None

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef[Any], request: pytest.FixtureRequest
    ) -> Generator[None, Any, None]:
        module = str(getattr(fixturedef.func, "__module__", ""))
        if fixturedef.scope == "session" and not module.startswith(_OWN_MODULES):
            # A new parameter tears the fixture down in the middle of the session. Finalizers run in reverse order.
            self._begin()
            request.addfinalizer(self._end)
            yield
            self._end()
            request.addfinalizer(self._begin)
        elif fixturedef.argname.startswith(SETUP_FIXTURE_PREFIX) and can_share_setup(request.cls):
            yield from self._set_up_class(request)
        else:
            self._start_recording()
            yield
            self._start_recording()  # The fixture may have started the cluster.
            if self._depth:
                self._watch()

    def _start_recording(self) -> None:
        cluster = self._find_cluster()
        if cluster is not None and cluster is not self.cluster:
            self._request(cluster, "record_requests")
        self.cluster = cluster

    def _begin(self) -> None:
        self._watch()
        self._depth += 1

    def _watch(self) -> None:
        """Attributes the requests to a session fixture, after the test's reset if the test takes one."""
        self._start_recording()
        if self._is_watching or self._item is None or self.cluster is None:
            return
        takes_reset = self._takes_reset(self._item)
        if not takes_reset and self._is_last_item:
            return
        if takes_reset and not self.has_had_reset:
            self._discard_class_data()
            self._reset(self.cluster)
            self.has_had_reset = True
        self._request(self.cluster, "begin_session_fixture")
        self._is_watching = True

    def _end(self) -> None:
        """Saves the written data when the outermost session fixture has ended."""
        self._depth = max(0, self._depth - 1)
        if self._is_watching and not self._depth:
            self._is_watching = False
            self._request(self.cluster, "end_session_fixture")

    def _set_up_class(self, request: pytest.FixtureRequest) -> Generator[None, Any, None]:
        """Encloses `setUpClass`."""
        self._start_recording()
        cluster = self.cluster
        if cluster is None or self._item is None or not self._takes_reset(self._item):
            yield
            return
        self._reset(cluster)
        self.has_had_reset = True
        transactions = ClassTransactions(request.cls)
        request.addfinalizer(lambda: self._end_class(cluster, transactions, request.config))
        outcome = yield
        if outcome.excinfo is None:
            keep = ",".join(request.config.getini("orrery_keep"))
            transactions.commit(self._request(cluster, "restored_ports", keep=keep))
            self._request(cluster, "save_class_data")
            self.saved_class = request.cls
            self._transactions = transactions

    def restore_class_data(self) -> bool:
        """Resets the cluster to the data of `saved_class`. Returns False if the class must be set up again instead."""
        if self._transactions is None or self.cluster is None:
            return False
        with self._transactions.suspended():
            self._reset(self.cluster)
        if not self._transactions.are_open():
            self._discard_class_data()
        return self._transactions is not None

    def _end_class(self, cluster: Cluster, transactions: ClassTransactions, config: pytest.Config) -> None:
        self._discard_class_data()
        self.saved_class = None
        # `orrery explore` inspects the data that a run leaves.
        is_inspected = self._is_last_item and config.pluginmanager.has_plugin("orrery-explore-session")
        if transactions.committed and not is_inspected:
            self._reset(cluster)

    def _discard_class_data(self) -> None:
        if self._transactions is not None:
            self._transactions = None
            self._request(self.cluster, "discard_class_data")
