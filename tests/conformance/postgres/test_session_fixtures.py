"""pytest-django's database and SQLAlchemy's pool, in tests that take `clean_orrery`."""

import os
import subprocess
import sys

import pytest

SETTINGS = """
import os
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}}
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
"""
DJANGO_TESTS = """
import pytest
from django.contrib.auth.models import Group
def test_before_the_database_exists(clean_orrery): pass
def test_without_reset(db): assert Group.objects.count() == 0
@pytest.mark.parametrize("attempt", range(2))
def test_with_reset(db, clean_orrery, attempt): assert Group.objects.create(name="staff").id == 1
"""
SQLALCHEMY_TESTS = """
import pytest, sqlalchemy
engine = sqlalchemy.create_engine("postgresql+psycopg://")
@pytest.fixture(scope="session")
def schema():
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE t (id serial)")
@pytest.mark.parametrize("attempt", range(3))
def test_it(schema, clean_orrery, attempt):
    with engine.begin() as connection:
        assert connection.exec_driver_sql("INSERT INTO t DEFAULT VALUES RETURNING id").scalar() == 1
"""


def run_pytest(directory, tests, *options):
    (directory / "orrery.toml").write_text('services = ["postgres", "redis"]')
    (directory / "test_it.py").write_text(tests)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    command = [sys.executable, "-m", "orrery.main", "run", "--", sys.executable, "-m", "pytest", "-q"]
    command += ["-p", "orrery.testing.plugin", *options]
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True)
    return done.stdout + done.stderr


def test_a_reset_keeps_the_database_of_pytest_django(tmp_path):
    pytest.importorskip("pytest_django")
    (tmp_path / "settings.py").write_text(SETTINGS)
    assert "4 passed" in run_pytest(tmp_path, DJANGO_TESTS, "-p", "pytest_django.plugin", "--ds=settings")


def test_a_schema_and_a_default_pool_of_sqlalchemy_survive_a_reset(tmp_path):
    pytest.importorskip("sqlalchemy")
    assert "3 passed" in run_pytest(tmp_path, SQLALCHEMY_TESTS)
