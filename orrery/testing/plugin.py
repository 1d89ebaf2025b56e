"""The pytest plugin. pytest loads it in every run, so it imports nothing until it expects a cluster.

This module is also part of the package in clients/pytest, so it must run on Python 3.8 and pytest 7.0.

The command is the first of $ORRERY_COMMAND, the setting `orrery_command`, the Orrery in the same environment, and
`orrery` on PATH. `clean_orrery` runs before a test's other function-scoped fixtures if pytest lists it among the test's
fixtures. pytest 8 omits the dependencies of a fixture that is extended under its own name.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from orrery.testing.cluster import Cluster
    from orrery.testing.session_fixtures import SessionFixtures

_HAS_HAD_RESET = pytest.StashKey[bool]()
"""The pytest stash key for whether the current test has had its reset."""
_STARTED = pytest.StashKey["tuple[Cluster, dict[str, Any]]"]()
"""The pytest stash key for the test session's cluster and its options."""
_AUTOSTARTED = pytest.StashKey["Cluster"]()
"""The pytest stash key for the cluster that `orrery_autostart` started."""
_PREPARED = pytest.StashKey["Cluster | None"]()
"""The pytest stash key for the instance whose controller imports the services during the collection."""
_RESERVED = pytest.StashKey["Cluster"]()
"""The pytest stash key for the project's cluster, whose variables are set before it starts."""
_NOTICE = pytest.StashKey[str]()
"""The pytest stash key for the notice about a private network."""
_ATTACHED = pytest.StashKey["Cluster"]()
"""The pytest stash key for the cluster of `orrery run`, if it was needed before `orrery_cluster`."""
_SESSION_FIXTURES: pytest.StashKey[SessionFixtures] = pytest.StashKey()
"""The pytest stash key for the plugin that keeps the data of session fixtures."""
_INHERITED = dict(os.environ)
"""The variables of pytest's caller. Those that the tests set themselves may refer to the cluster, and are kept."""
_ALWAYS_UNSET = ("AWS_ENDPOINT_URL_S3", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "AWS_PROFILE", "AWS_SESSION_TOKEN")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declares the plugin's settings."""
    parser.addini("orrery_command", "the name or path of the `orrery` command; $ORRERY_COMMAND overrides it")
    parser.addini(
        "orrery_autostart",
        "start the cluster of orrery.toml and set its variables before conftest.py is imported",
        type="bool",
        default=False,
    )
    parser.addini("orrery_keep", "the services whose data `clean_orrery` does not reset", type="args")


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Sets the variables of a project's cluster before the application is imported, and starts it if that is set."""
    arguments = early_config.known_args_namespace
    if arguments.help or arguments.version:
        return
    starts = early_config.getini("orrery_autostart")
    if not starts and _find_project_dir(early_config) is None:
        return
    from orrery.testing.command import run_data_dir

    if run_data_dir() and not starts:
        return
    if not run_data_dir():
        _reserve_cluster(early_config)
    if starts:
        cluster = _start_cluster(early_config, {}, pytest.UsageError)
        early_config.stash[_AUTOSTARTED] = cluster
        early_config.add_cleanup(cluster.close)
    else:
        cluster = early_config.stash[_RESERVED]
    monkeypatch = pytest.MonkeyPatch()
    early_config.add_cleanup(monkeypatch.undo)
    inherited_dir = os.environ.get("ORRERY_DATA_DIR")
    _set_variables(cluster, monkeypatch)
    if inherited_dir and _is_xdist_main_process(early_config):
        monkeypatch.setenv("ORRERY_DATA_DIR", inherited_dir)  # The workers must recognize an enclosing `orrery run`.


def _find_project_dir(config: pytest.Config) -> Path | None:
    """Returns the directory of the project file for pytest's root, or else for the tests that the command names."""
    arguments = getattr(config.known_args_namespace, "file_or_dir", None) or ["."]
    named: list[Path] = [config.invocation_params.dir / argument.partition("::")[0] for argument in arguments]
    starts = config.rootpath, *named
    for start in starts:
        for directory in (start, *start.parents):
            if os.path.isfile(directory / "orrery.toml"):  # noqa: PTH113 - it never raises
                return directory
            if os.path.lexists(directory / ".git"):
                break
    # A repository's root often has the project in a directory such as `backend`, whose cluster is then running.
    files = [file for start in starts for file in start.glob("*/orrery.toml") if file.with_name(".orrery").is_dir()]
    return files[0].parent if files else None


def _reserve_cluster(config: pytest.Config) -> None:
    from orrery.testing.cluster import Cluster
    from orrery.testing.command import ClusterError

    cluster = Cluster(**_default_options(config))
    config.add_cleanup(cluster.close)
    try:
        notice = cluster._reserve()
    except ClusterError as error:
        raise pytest.UsageError(f"orrery: {error}\nTests that use no server can run with `-p no:orrery`.") from None
    config.stash[_RESERVED] = cluster
    config.stash[_NOTICE] = notice


def pytest_terminal_summary(terminalreporter: Any, exitstatus: int, config: pytest.Config) -> None:
    """Reports a private network, and explains the refused connections of a run whose cluster was never started."""
    if notice := config.stash.get(_NOTICE, ""):
        terminalreporter.write_line(f"orrery: {notice}")
    cluster = config.stash.get(_RESERVED, None)
    has_failed = exitstatus in (pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.INTERRUPTED)
    if has_failed and cluster is not None and cluster._is_reserved and not _is_parallel(config):
        terminalreporter.write_line(
            "orrery: the variables name a temporary cluster, which starts with the first test that takes a fixture of "
            "Orrery. To start it before all imports and tests, set `orrery_autostart = true`."
        )


def pytest_itemcollected(item: pytest.Item) -> None:
    """Lets the imports of the cluster overlap with the rest of the collection."""
    if "orrery_cluster" in getattr(item, "fixturenames", ()) and _AUTOSTARTED not in item.config.stash:
        _prepare_controller(item.config)


def pytest_collection_finish(session: pytest.Session) -> None:
    """Watches the session fixtures if a test resets the session's cluster."""
    items = [item for item in session.items if _takes_reset(item)]
    if not items or _SESSION_FIXTURES in session.stash:
        return
    from orrery.testing.session_fixtures import SessionFixtures

    has_options = not all(_is_own_fixture(item, "orrery_options") for item in items)
    plugin = SessionFixtures(
        lambda: _running_cluster(session, has_options=has_options),
        _takes_reset,
        partial(_reset, session.config),
        partial(_request_controller, session.config),
    )
    session.stash[_SESSION_FIXTURES] = plugin
    session.config.pluginmanager.register(plugin)


def _running_cluster(session: pytest.Session, *, has_options: bool) -> Cluster | None:
    """Returns the cluster of `orrery_cluster` if it is running, which can be the case before that fixture."""
    from orrery.testing.command import run_data_dir

    config = session.config
    if _STARTED in session.stash:
        cluster, _ = session.stash[_STARTED]
        return cluster
    if _AUTOSTARTED in config.stash:
        return config.stash[_AUTOSTARTED]
    if _ATTACHED in config.stash:
        return config.stash[_ATTACHED]
    can_attach = run_data_dir() and not has_options and not _is_parallel(config)
    if can_attach:
        config.stash[_ATTACHED] = _start_cluster(config, {}, _failure)
        config.add_cleanup(config.stash[_ATTACHED].close)
    return config.stash.get(_ATTACHED, None)


def _prepare_controller(config: pytest.Config) -> None:
    if _PREPARED in config.stash or _RESERVED in config.stash:
        return
    from orrery.testing.cluster import Cluster
    from orrery.testing.command import ClusterError, run_data_dir

    config.stash[_PREPARED] = None
    runs_no_tests = _is_xdist_main_process(config) or getattr(config.known_args_namespace, "collectonly", False)
    if runs_no_tests or run_data_dir():
        return
    cluster = Cluster(**_default_options(config))
    config.add_cleanup(cluster.close)
    with suppress(ClusterError, OSError):  # The first test that needs a cluster reports it.
        cluster._prepare()
        config.stash[_PREPARED] = cluster


@pytest.fixture(scope="session")
def orrery_options() -> dict[str, Any]:
    """The arguments of `Cluster`, which override orrery.toml. Override this fixture in conftest.py."""
    return {}


@pytest.fixture(scope="session")
def orrery_cluster(orrery_options: dict[str, Any], request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A temporary Orrery cluster for the session; each pytest-xdist worker has its own."""
    autostarted = request.config.stash.get(_AUTOSTARTED, None)
    if autostarted and orrery_options:
        raise _failure("orrery: orrery_autostart starts the cluster before orrery_options is read; use orrery.toml")
    running = None
    if not orrery_options:
        running = autostarted or request.config.stash.get(_ATTACHED, None)
    cluster = running or _start_cluster(request.config, orrery_options, _failure)
    request.session.stash[_STARTED] = cluster, orrery_options
    yield cluster
    del request.session.stash[_STARTED]
    if not running:
        cluster.close()


@pytest.fixture(autouse=True)
def _prepare_orrery(request: pytest.FixtureRequest) -> Iterator[None]:
    """Resets the cluster and sets its variables before the fixtures that precede `clean_orrery` are set up."""
    takes_clean_orrery = _takes_clean_orrery(request.node)
    with pytest.MonkeyPatch.context() as patch:
        if takes_clean_orrery:
            _prepare_test(request.getfixturevalue("orrery_cluster"), request)
        if takes_clean_orrery or {"clean_orrery", "orrery_cluster"}.issubset(request.fixturenames):
            _set_variables(request.getfixturevalue("orrery_cluster"), patch)
        yield


@pytest.fixture
def clean_orrery(
    orrery_cluster: Cluster, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Cluster]:
    """The session's cluster after a reset, with the variables of `orrery env` set in os.environ."""
    _prepare_test(orrery_cluster, request)
    # The test's own `monkeypatch` keeps the variables during the teardown of every fixture that uses it.
    _set_variables(orrery_cluster, monkeypatch)
    undo = monkeypatch.undo

    def undo_other_changes() -> None:
        """Replaces `undo()`, which would bring back the addresses of another cluster."""
        undo()
        _set_variables(orrery_cluster, monkeypatch)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(monkeypatch, "undo", undo_other_changes)
        yield orrery_cluster


def _takes_clean_orrery(item: pytest.Item) -> bool:
    definition = _definition(item, "clean_orrery")
    if definition is None:  # A hook may have added the name.
        return "clean_orrery" in getattr(item, "fixturenames", ())
    # An application may extend `clean_orrery` under the same name, or replace it.
    return _module_of(definition) == __name__ or "clean_orrery" in definition.argnames


def _takes_reset(item: pytest.Item) -> bool:
    """Returns whether a test resets the session's cluster, and not one of its own."""
    return _takes_clean_orrery(item) and _is_own_fixture(item, "orrery_cluster")


def _is_own_fixture(item: pytest.Item, name: str) -> bool:
    definition = _definition(item, name)
    return definition is None or _module_of(definition) == __name__


def _prepare_test(cluster: Cluster, request: pytest.FixtureRequest) -> None:
    from orrery.testing.django_classes import uses_database_of

    stash = request.session.stash
    if stash.get(_HAS_HAD_RESET, False):
        return
    stash[_HAS_HAD_RESET] = True
    # A reset deletes the data of a Django class unless that data is saved.
    repeats_class_setup = uses_database_of(request.cls, cluster._django_vendors())
    fixtures = stash.get(_SESSION_FIXTURES, None)
    if fixtures is not None and fixtures.cluster is cluster:
        fixtures.has_had_reset = True
        if request.cls is not None and request.cls is fixtures.saved_class:
            if fixtures.restore_class_data():
                return
            repeats_class_setup = True
    if repeats_class_setup:
        request.cls.tearDownClass()
        request.cls.doClassCleanups()
    _reset(request.config, cluster)
    if repeats_class_setup:
        request.cls.setUpClass()


def _reset(config: pytest.Config, cluster: Cluster) -> None:
    keep = config.getini("orrery_keep")
    explorer = _explorer_of(config, cluster.data_dir)
    if explorer is None:
        cluster.reset(keep=keep)
    else:
        cluster._discard_connections(explorer.request_controller("reset", keep=",".join(keep)))


def _request_controller(config: pytest.Config, cluster: Cluster, operation: str, **arguments: object) -> Any:
    explorer = _explorer_of(config, cluster.data_dir)
    request = cluster._request if explorer is None else explorer.request_controller
    return request(operation, **arguments)


def _explorer_of(config: pytest.Config, data_dir: str) -> Any:
    """Returns the plugin of `orrery explore` if it can describe and reset this cluster, which saves a controller."""
    explorer: Any = config.pluginmanager.get_plugin("orrery-explore-session")
    return explorer if getattr(explorer, "served_data_dir", None) == data_dir else None


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Moves `_prepare_orrery` before the other function-scoped fixtures, including those of other plugins."""
    names = list(getattr(item, "fixturenames", []))  # The sequence of pytest-cases cannot be reordered.
    if "clean_orrery" in names and "_prepare_orrery" in names:
        old_index = names.index("_prepare_orrery")
        earlier_scopes = [getattr(_definition(item, name), "scope", "") for name in names[:old_index]]
        if "function" in earlier_scopes:
            new_index = earlier_scopes.index("function")
            names.insert(new_index, names.pop(old_index))
        item.fixturenames = names  # type: ignore[attr-defined]  # The item has had this attribute.


def _definition(item: pytest.Item, name: str) -> pytest.FixtureDef[Any] | None:
    """Returns the fixture that a name refers to in a test. pytest has no public interface for this."""
    fixture_info = getattr(item, "_fixtureinfo", None)
    definitions = getattr(fixture_info, "name2fixturedefs", {}).get(name)
    return definitions[-1] if definitions else None


def _module_of(definition: pytest.FixtureDef[Any]) -> str:
    return str(getattr(definition.func, "__module__", ""))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Fails a test whose `orrery_options` have no effect because pytest has reused the session's cluster."""
    cluster, options = item.session.stash.get(_STARTED, (None, None))
    fixtures = getattr(item, "funcargs", {})
    wanted = fixtures.get("orrery_options", options)
    uses_session_cluster = cluster is not None and fixtures.get("orrery_cluster") is cluster
    if uses_session_cluster and wanted != options:
        pytest.fail(
            f"orrery: this test has the orrery_options {wanted}, but the session's cluster was started with {options}. "
            "For a second cluster, override orrery_cluster with a fixture that yields a Cluster.",
            pytrace=False,
        )


def pytest_runtest_teardown(item: pytest.Item) -> None:
    """Lets the next test have its reset."""
    item.session.stash[_HAS_HAD_RESET] = False


def _default_options(config: pytest.Config) -> dict[str, Any]:
    from orrery.testing.command import COMMAND_VARIABLE, run_data_dir

    project_dir = _find_project_dir(config) or config.rootpath
    defaults: dict[str, Any] = {"project_dir": project_dir, "command": os.environ.get(COMMAND_VARIABLE)}
    command = config.getini("orrery_command")
    if command and not defaults["command"]:
        is_relative_path = os.sep in command and not command.startswith("~")
        defaults["command"] = config.rootpath / command if is_relative_path else command
    # Only one cluster can have the project's fixed ports.
    if _is_parallel(config) or run_data_dir():
        defaults["ports"] = "auto"
    return defaults


def _start_cluster(
    config: pytest.Config, options: dict[str, Any], error_type: Callable[[str], BaseException]
) -> Cluster:
    from orrery.testing.cluster import Cluster
    from orrery.testing.command import ClusterError

    defaults = _default_options(config)
    defaults["attach"] = not _is_parallel(config) and not options
    reserved = config.stash.get(_RESERVED, None)
    try:
        if reserved is not None and reserved._is_reserved and not options:
            return reserved.__enter__()
        cluster = Cluster(**{**defaults, **options})
        if prepared := config.stash.get(_PREPARED, None):
            cluster._adopt_controller(prepared)
        if cluster._attached_dir:
            explore_plugin: Any = config.pluginmanager.get_plugin("orrery-explore-session")
            if getattr(explore_plugin, "data_dir", None) == cluster._attached_dir:
                cluster._read_log = explore_plugin.read_log
            explorer = _explorer_of(config, cluster._attached_dir)
            if explorer:
                return cluster._attach_lazily(cluster._attached_dir, explorer.describe_cluster())
        cluster.__enter__()
        if cluster._attached_dir:  # An earlier session may have used it.
            cluster._request("discard_session_data")
        return cluster
    except ClusterError as error:
        raise error_type(f"orrery: {error}") from None


def _is_parallel(config: pytest.Config) -> bool:
    """Returns whether this is the main process of pytest-xdist, or one of several workers."""
    if workers := os.environ.get("PYTEST_XDIST_WORKER_COUNT"):
        return workers != "1"
    arguments = config.known_args_namespace
    return bool(getattr(arguments, "numprocesses", None)) and not getattr(arguments, "usepdb", False)


def _is_xdist_main_process(config: pytest.Config) -> bool:
    return _is_parallel(config) and "PYTEST_XDIST_WORKER" not in os.environ


def _set_variables(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in os.environ.keys() - cluster.client_environment().keys():
        if name in _ALWAYS_UNSET or os.environ[name] == _INHERITED.get(name):
            monkeypatch.delenv(name)
    for name, value in cluster.env.items():
        monkeypatch.setenv(name, value)
    # Otherwise `orrery kill` in a test would find the project's persistent cluster.
    monkeypatch.setenv("ORRERY_DATA_DIR", cluster.data_dir)


def _failure(message: str) -> BaseException:
    return pytest.fail.Exception(message, pytrace=False)
