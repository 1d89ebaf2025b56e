"""`orrery serve` as a process, running a service with only an admin port."""

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.deployment.catalog import SERVICES, config_class
from cluster.deployment.variables import CONSOLE_VARIABLE
from orrery.main import main
from orrery.node.serve import RESERVED
from plugin.admin_client import admin_request
from runtime.config import load

pytestmark = pytest.mark.slow

TINY = Path(__file__).with_name("serve_tiny.py")


def test_serve_uses_file_and_options_and_stops_on_sigterm(tmp_path: Path) -> None:
    config = tmp_path / "tiny.toml"
    config.write_text('node = "from-the-file"\n[admin]\nlisten = "127.0.0.1:0"\n')
    command = [sys.executable, str(TINY), "serve", "tiny", "--config", str(config), "--node", "tiny-7"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr is not None
        try:
            address = json.loads(process.stderr.readline())["admin"]
            host, port = address.rsplit(":", 1)
            assert admin_request(host, int(port), "/readyz")[0] == 200
            assert json.loads(admin_request(host, int(port), "/info")[1])["node"] == "tiny-7"
            assert main(["health", "--admin", address]) == 0
            process.send_signal(signal.SIGTERM)
            assert process.wait(10) == 0
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("toml", "options", "message"),
    [
        ('nodes = "x"', (), "nodes"),
        ('[admin]\nlisten = "0.0.0.0:0"', (), "admin.listen = '0.0.0.0:0' can be reached from other machines"),
        ('[dns]\nlisten = ["127.0.0.1:0", "[::]:0"]', (), "dns.listen = '[::]:0' can be reached from other machines"),
        ('[secret]\nkeys_file = "/nowhere/at/all"', (), "secret.keys_file: /nowhere/at/all cannot be read"),
        ("x = ", (), "not TOML"),
    ],
)
def test_a_bad_configuration_is_named(tmp_path: Path, toml: str, options: tuple[str, ...], message: str) -> None:
    config = tmp_path / "tiny.toml"
    config.write_text(toml)
    command = [sys.executable, str(TINY), "serve", "tiny", "--config", str(config), *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=20)
    assert done.returncode == 2
    assert message in done.stderr


def test_an_unknown_service_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["serve", "nope"]) == 2
    assert "there is no service 'nope'; there are: kv" in capsys.readouterr().err


def test_serve_imports_no_other_commands() -> None:
    program = "import sys, orrery.node.serve; print([n for n in sys.modules if n.startswith(('orrery', 'plugin'))])"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=20)
    loaded = set(eval(done.stdout))
    assert loaded == {
        "orrery",
        "orrery.node",
        "orrery.node.serve",
        "orrery.node.log_file",
        "plugin",
        "plugin.value_files",
    }


def test_exported_client_variables_are_not_settings() -> None:
    """Otherwise no server could start in a shell that has these variables."""
    exported = {variable.name: "x" for spec in SERVICES.values() for variable in spec.environment} | {
        CONSOLE_VARIABLE: "x",
        "ORRERY_TOKEN": "x",
    }
    for spec in SERVICES.values():
        config = config_class(spec)
        assert load(config, None, exported, reserved=RESERVED) == load(config, None, {})
