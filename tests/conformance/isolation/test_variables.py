"""Variables are judged by their values. The development cluster has automatic ports."""

import json
import sys
from urllib.parse import urlsplit

import pytest

from tests.conformance.clusters import ORRERY
from tests.conformance.isolation.checkouts import PYTEST, Checkout, needs_namespaces, send
from tests.unit.free_ports import free_port

PRINT_VARIABLES = (sys.executable, "-c", "import json, os; print(json.dumps(dict(os.environ)))")


@pytest.fixture(scope="module")
def automatic(tmp_path_factory):
    """A checkout whose cluster is running on automatic ports, in a shell that has its variables."""
    checkout = Checkout(tmp_path_factory.mktemp("automatic"))
    checkout.append("orrery.toml", 'ports = "auto"\n[settings]\n"cache.password" = "development-secret"\n')
    with checkout.up() as variables:
        checkout.shell |= variables
        checkout.port = urlsplit(variables["REDIS_URL"]).port
        yield checkout


def test_only_the_addresses_of_the_other_cluster_are_rewritten(automatic, tmp_path):
    own_server = f"mysql://shop@127.0.0.1:{free_port()}/shop?charset=utf8"
    other_host = f"redis://cache.invalid:{automatic.port}/3"
    url = f"redis://localhost:{automatic.port}/3?timeout=5"
    checkout = Checkout(tmp_path)
    checkout.append("orrery.toml", f'ports = "auto"\n[env]\nTABLE_STORE = "{url}"\n')
    checkout.write(".env", f"DOTENV_STORE={url}\n")
    checkout.shell |= {"SHELL_STORE": url, "JOBS_PORT": str(automatic.port), "OWN": own_server, "REMOTE": other_host}

    variables = json.loads(checkout.output(ORRERY, "run", "--", *PRINT_VARIABLES))

    port = urlsplit(variables["REDIS_URL"]).port
    assert port != automatic.port
    for name in ("SHELL_STORE", "DOTENV_STORE", "TABLE_STORE"):
        assert variables[name] == f"redis://127.0.0.1:{port}/3?timeout=5", name
    assert variables["JOBS_PORT"] == str(port)
    assert variables["OWN"] == own_server
    assert variables["REMOTE"] == other_host


def test_an_address_of_a_missing_service_starts_nothing(automatic, tmp_path):
    checkout = Checkout(tmp_path)
    checkout.write("orrery.toml", 'services = ["kv"]\nports = "auto"\n')
    done = checkout.run(ORRERY, "run", "--", "touch", "started", JOBS=f"redis://127.0.0.1:{automatic.port}/1")
    assert done.returncode != 0
    assert "JOBS from the shell" in done.stderr
    assert "add cache to its services" in done.stderr
    assert not (tmp_path / "started").exists()


def evaluate_env(checkout, **variables):
    """Returns the variables of the checkout's shell after `eval "$(orrery env)"`."""
    script = 'eval "$("$0" env)" && exec "$@"'
    return json.loads(checkout.output("sh", "-c", script, ORRERY, *PRINT_VARIABLES, **variables))


def test_env_leaves_no_address_of_another_server(automatic, development):
    variables = evaluate_env(automatic, REDISCLI_AUTH="other", JOBS=f"redis://127.0.0.1:{development.port}/2")
    assert "REDISCLI_AUTH" not in variables
    assert variables["JOBS"] == f"redis://127.0.0.1:{automatic.port}/2"


def test_env_withholds_a_variable_that_would_override_that_of_the_tests(automatic):
    assert "REDIS_URL" in evaluate_env(automatic)
    automatic.write(".env.test", f"REDIS_URL=redis://127.0.0.1:{automatic.port}/9\n")
    try:
        assert "REDIS_URL" not in evaluate_env(automatic)
        assert "not exporting REDIS_URL" in automatic.run(ORRERY, "env").stderr
    finally:
        (automatic.path / ".env.test").unlink()


def test_env_closes_a_withheld_address_that_a_dotenv_file_would_send_to_another_checkout(automatic, development):
    automatic.write(".env", f"REDIS_URL=redis://127.0.0.1:{development.port}\n")
    automatic.write(".env.test", f"REDIS_URL=redis://127.0.0.1:{development.port}/9\n")
    try:
        assert urlsplit(evaluate_env(automatic)["REDIS_URL"]).port == 1
    finally:
        (automatic.path / ".env").unlink()
        (automatic.path / ".env.test").unlink()


@needs_namespaces
def test_an_automatic_port_in_code_does_not_reach_the_development_cluster(automatic):
    script = f"import socket; socket.create_connection(('127.0.0.1', {automatic.port}))"
    done = automatic.run(ORRERY, "run", "--", sys.executable, "-c", script)
    assert "ConnectionRefusedError" in done.stderr
    assert send(automatic.port, "PING").startswith("-NOAUTH")


def test_pytest_finds_the_project_of_the_tests_that_it_names(automatic, tmp_path):
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "backend").mkdir()
    checkout = Checkout(tmp_path / "backend")
    checkout.shell = dict(automatic.shell)
    checkout.write("test_a.py", f"import os\ndef test_a(): assert ':{automatic.port}' not in os.environ['REDIS_URL']\n")
    assert "1 passed" in checkout.output(*PYTEST, "--rootdir", str(tmp_path), "test_a.py")


def test_explain_shows_sources_and_no_secret(automatic, development):
    jobs = f"redis://:shell-secret@127.0.0.1:{development.port}/2"
    done = automatic.run(ORRERY, "env", "--explain", JOBS=jobs, REDISCLI_AUTH="unset-secret")
    lines = dict(line.split(maxsplit=1) for line in done.stdout.splitlines())
    assert lines["REDIS_URL"] == f"from the cluster (127.0.0.1:{automatic.port})"
    assert lines["JOBS"].startswith("from the shell; replaced")
    assert lines["REDISCLI_AUTH"].startswith("from the shell; unset")
    console_key = urlsplit(automatic.shell["ORRERY_CONSOLE_URL"]).fragment
    faults_token = automatic.shell["ORRERY_FAULTS_TOKEN"]
    for secret in ("development-secret", "shell-secret", "unset-secret", console_key, faults_token):
        assert secret not in done.stdout + done.stderr
