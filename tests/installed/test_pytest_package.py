"""The package of clients/pytest in applications' environments, with Orrery installed as a tool from a git URL."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from services.postgres.server.installation import find_installation

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
UV = (sys.executable, "-m", "uv", "--quiet")
SYSTEM_PATH = "/usr/bin:/bin"
CACHE_TEST = """
import os, socket, pytest, {package}
@pytest.fixture(scope="session")
def orrery_options(): return {{"services": ["cache"]}}
def test_it(clean_orrery, pytestconfig):
    host, _, port = os.environ["REDIS_URL"].rpartition("/")[2].partition(":")
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall(b"INCR visits\\r\\n")
        assert connection.recv(100) == b":1\\r\\n"
        with clean_orrery.fault("redis:INCR#1 error") as fault:
            connection.sendall(b"INCR visits\\r\\n")
            assert connection.recv(100).startswith(b"-")
    assert isinstance(fault, {package}.Fault) and fault.hits == 1
    assert isinstance(clean_orrery, {package}.Cluster)
    with pytest.raises({package}.ClusterError, match="no-node"):
        clean_orrery.kill("no-node")
    assert sum(hasattr(plugin, "clean_orrery") for plugin in pytestconfig.pluginmanager.get_plugins()) == 1
"""
DJANGO_SETTINGS = """
import os
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}}
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
"""
DJANGO_TESTS = """
import os, psycopg, pytest, redis
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.test import TestCase, TransactionTestCase
cache = redis.Redis.from_url(os.environ["REDIS_URL"])
setups = []
def test_before_the_database_exists(clean_orrery): pass
def test_without_reset(db): assert Group.objects.count() == 0
@pytest.mark.parametrize("attempt", range(2))
def test_with_reset(db, clean_orrery, attempt): assert Group.objects.create(name="staff").id == 1
class ClassData:
    @pytest.fixture(autouse=True)
    def _cluster(self, clean_orrery): self.cluster = clean_orrery
    @classmethod
    def setUpTestData(cls):
        setups.append(cls.__name__)
        cls.group = Group.objects.create(name="staff")
        transaction.on_commit(lambda: setups.append("callback"))
        assert cache.incrby("visits", 10) == 10
    def check(self):
        assert Group.objects.get() == self.group and Group.objects.create(name="new").id == 2
        assert cache.incr("visits") == 11
        with psycopg.connect(dbname=connection.settings_dict["NAME"]) as other:
            other.execute("INSERT INTO auth_group (name) VALUES ('from another connection')")
class TestClassData(ClassData, TestCase):
    test_1 = ClassData.check
    def test_2_changes_the_schema(self):
        self.check()
        with psycopg.connect() as other: other.execute("CREATE TABLE extra ()")
    test_3 = ClassData.check
    def test_4(self): assert setups == ["TestClassData"]
@pytest.fixture(scope="session")
def late(): cache.set("late", 1)
class TestLateSessionFixture(ClassData, TestCase):
    test_first = ClassData.check
    @pytest.mark.usefixtures("late")
    def test_second(self): self.check()
@pytest.mark.usefixtures("clean_orrery")
class TestLastRows(TestCase):
    @classmethod
    def setUpTestData(cls): Group.objects.create(name="staff")
    def test_it(self): assert cache.keys() == [b"late"]
class TestWithoutReset(TestCase):
    def test_it(self): assert not Group.objects.exists()
@pytest.mark.usefixtures("clean_orrery")
class TestFixtureFile(TransactionTestCase):
    fixtures = ["groups.json"]
    def test_first(self): assert Group.objects.get().name == "staff"
    def test_second(self): self.test_first()
@pytest.mark.usefixtures("clean_orrery")
class TestTransactions(TransactionTestCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        setups.append(cls.__name__)
        cache.set("visits", 10)
    def test_first(self):
        assert (Group.objects.create(name="staff").id, cache.incr("visits")) == (1, 11)
        assert setups.count("TestTransactions") == 1
    def test_second(self): self.test_first()
"""
SQLALCHEMY_TESTS = """
import pytest, sqlalchemy
engine = sqlalchemy.create_engine("postgresql+psycopg://")
backends = set()
@pytest.fixture(scope="session")
def schema():
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE t (id serial)")
@pytest.mark.parametrize("attempt", range(3))
def test_it(schema, clean_orrery, attempt):
    with engine.begin() as connection:
        assert connection.exec_driver_sql("INSERT INTO t DEFAULT VALUES RETURNING id").scalar() == 1
        backends.add(connection.exec_driver_sql("SELECT pg_backend_pid()").scalar())
        assert len(backends) == [1, 1, 2][attempt]
        if attempt == 1: connection.exec_driver_sql("DROP TABLE t")
"""

pytestmark = [pytest.mark.skipif(not shutil.which("git"), reason="git not found"), pytest.mark.timeout(900)]


def run(*command, cwd, code=0, **variables):
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "PYTHON", "AWS_", "GIT_"))
    }
    environment |= {"ORRERY_PORT_RANGE": "20000-21999", "AWS_EC2_METADATA_DISABLED": "true"}
    done = subprocess.run(command, cwd=cwd, env=environment | variables, capture_output=True, text=True)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stderr if code else done.stdout


def pip(python, action, *arguments):
    return run(*UV, "pip", action, "--python", python, *arguments, cwd=python.parent)


def create_environment(folder, *requirements, python=sys.executable):
    run(*UV, "venv", "--python", python, folder, cwd=folder.parent)
    pip(folder / "bin/python", "install", *requirements)
    return folder / "bin/python"


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    folder = tmp_path_factory.mktemp("pytest-package")
    yield folder
    shutil.rmtree(folder)


@pytest.fixture(scope="module")
def git_url(root):
    """A repository with the checkout's files, including uncommitted changes."""
    run("git", "init", "--quiet", "repository", cwd=root)
    git = ("git", "--git-dir", root / "repository/.git", "--work-tree", ROOT)
    run(*git, "add", "--", ".", ":!tests", cwd=ROOT)
    identity = ("-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false")
    run(*git, *identity, "commit", "--quiet", "--no-verify", "--message", "Test", cwd=ROOT)
    return f"git+file://{root}/repository"


@pytest.fixture(scope="module")
def tool_path(root, git_url):
    """A PATH with the `orrery` command, which has the newest dependencies and was built with the newest tools."""
    folders = {"UV_TOOL_DIR": str(root / "tools"), "UV_TOOL_BIN_DIR": str(root / "bin")}
    run(*UV, "tool", "install", "--python", sys.executable, git_url, cwd=root, **folders)
    return f"{root}/bin:{SYSTEM_PATH}"


@pytest.fixture(scope="module")
def wheel(root):
    """The package's wheel, built from its source distribution."""
    run(*UV, "build", "--python", sys.executable, "--out-dir", root / "dist", ROOT / "clients/pytest", cwd=root)
    (wheel,) = root.glob("dist/*.whl")
    return wheel


@pytest.mark.parametrize("origin", ["wheel", "git"])
def test_an_application_with_aioboto3_s3fs_and_arq_uses_a_cluster(tmp_path, tool_path, wheel, git_url, origin):
    python = create_environment(tmp_path / "venv", "aioboto3", "s3fs", "arq", "pytest")
    before = set(pip(python, "freeze").splitlines())
    pip(python, "install", wheel if origin == "wheel" else f"{git_url}#subdirectory=clients/pytest")
    assert [line.split()[0] for line in before ^ set(pip(python, "freeze").splitlines())] == ["pytest-orrery"]
    print(*sorted(line for line in before if line.startswith(("aioboto", "arq", "botocore", "s3fs"))))
    project = shutil.copytree(HERE / "async_project", tmp_path / "project")
    assert "2 passed" in run(python, "-m", "pytest", "-q", cwd=project, PATH=tool_path)


def test_pytest_djangos_database_and_a_default_pool_of_sqlalchemy_survive_a_reset(tmp_path, wheel):
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(str(error))
    packages = ("django", "pytest-django", "sqlalchemy", "psycopg[binary]", "redis")
    python = create_environment(tmp_path / "venv", wheel, *packages)
    (tmp_path / "orrery.toml").write_text('services = ["postgres", "redis"]')
    (tmp_path / "settings.py").write_text(DJANGO_SETTINGS)
    (tmp_path / "groups.json").write_text('[{"model": "auth.group", "fields": {"name": "staff"}}]')
    (tmp_path / "test_django.py").write_text(DJANGO_TESTS)
    (tmp_path / "test_sqlalchemy.py").write_text(SQLALCHEMY_TESTS)
    orrery = Path(sys.executable).with_name("orrery")
    command = (orrery, "run", "--", python, "-m", "pytest", "-q", "--ds=settings")
    assert "19 passed" in run(*command, cwd=tmp_path, ORRERY_COMMAND=str(orrery))


@pytest.mark.rotating
@pytest.mark.skipif(not shutil.which("micromamba"), reason="micromamba not found: Python 3.8 is not tested")
def test_the_oldest_python_and_pytest_work(tmp_path, tool_path, wheel):
    conda = tmp_path / "conda"
    run("micromamba", "create", "--yes", "--quiet", "--prefix", conda, "-c", "conda-forge", "python=3.8", cwd=tmp_path)
    python = create_environment(tmp_path / "venv", wheel, "pytest==7.0.0", python=conda / "bin/python")
    (tmp_path / "test_it.py").write_text(CACHE_TEST.format(package="pytest_orrery"))
    command = (python, "-m", "pytest", "-q", "test_it.py")
    assert "1 passed" in run(*command, cwd=tmp_path, PATH=tool_path)
    output = run(*command, "-o", "orrery_autostart=true", cwd=tmp_path, code=4, PATH=str(python.parent))
    assert "'orrery' was not found. Install it with `uv tool install" in output


@pytest.mark.rotating
def test_both_packages_share_an_environment_with_aioboto3(tmp_path, tool_path, wheel, git_url):
    python = create_environment(tmp_path / "venv", git_url, wheel, "aioboto3>=15.5", "s3fs", "arq")
    project = tmp_path / "project"
    project.mkdir()

    def check(package, *options, path=SYSTEM_PATH, **variables):
        (project / "test_it.py").write_text(CACHE_TEST.format(package=package))
        assert "1 passed" in run(python, "-m", "pytest", "-q", *options, cwd=project, PATH=path, **variables)

    # The order of the entry points depends on the file system, so each one is also loaded by name.
    check("pytest_orrery")
    plugins = ("-p", "pytest_orrery", "-p", "orrery.testing.plugin")
    check("orrery.testing", *plugins, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert "clean_orrery" not in run(python, "-m", "pytest", "--fixtures", "-p", "no:orrery", cwd=project)
    pip(python, "uninstall", "pytest-orrery")
    check("orrery.testing")
    pip(python, "install", wheel)
    pip(python, "uninstall", "orrery")
    check("pytest_orrery", path=tool_path)
