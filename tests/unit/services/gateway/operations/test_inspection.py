import json
from pathlib import Path

import pytest

from orrery.main import main


def test_check_validates_route_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "routes.toml"
    file.write_text('[upstreams.a]\naddresses = ["10.0.0.1:80"]\n[[routes]]\npath = "/a/*"\nupstream = "a"\n')
    assert main(["gateway", "check", str(file), "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == [{"host": "any", "path": "/a/*", "methods": "any", "to": "a"}]
    file.write_text(file.read_text().replace("path", "pth"))
    assert main(["gateway", "check", str(file)]) == 1
    assert "line 4: [[routes]] pth" in capsys.readouterr().err


TLS = '[upstreams.a]\naddresses = ["10.0.0.1:443"]\ntls = {ca_file = "%s"}\n[[routes]]\npath = "/a/*"\nupstream = "a"\n'


def test_check_reads_referenced_files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "routes.toml"
    authorities = tmp_path / "ca.pem"
    file.write_text(TLS % authorities)
    assert main(["gateway", "check", str(file)]) == 0  # The CA file may exist on the gateway's host.
    assert "upstream a: [Errno 2]" in capsys.readouterr().err
    authorities.write_text("no certificate")
    assert main(["gateway", "check", str(file)]) == 1
    assert "ca.pem has no certificates" in capsys.readouterr().err


def test_check_reports_key_errors_and_warnings(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "routes.toml"
    keys = tmp_path / "keys.json"
    file.write_text(
        f'[upstreams.a]\nservice = "a"\n[issuers.own]\nissuer = "own"\nkeys = "{keys}"\n'
        '[[routes]]\npath = "/users/:id"\nupstream = "a"\n'
    )
    assert main(["gateway", "check", str(file)]) == 0
    told = capsys.readouterr().err
    assert "issuer own: [Errno 2]" in told
    assert "line 7: [[routes]] path: ':id'" in told
    keys.write_text("{}")
    assert main(["gateway", "check", str(file)]) == 1
    assert "issuer own: invalid key set" in capsys.readouterr().err


def test_routes_command_requires_cluster(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["gateway", "routes", "--data-dir", str(tmp_path / "none")]) != 0
    assert "orrery:" in capsys.readouterr().err
