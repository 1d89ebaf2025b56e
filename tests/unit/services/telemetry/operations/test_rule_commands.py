"""`orrery telemetry rules` and `orrery telemetry alerts`."""

from orrery.main import main


def test_rule_files_are_named_by_their_base_name(monkeypatch, tmp_path, capsys):
    requests = []

    def request(service, data_dir, target, body, method):
        requests.append((method, target, body))
        return {"name": "shop.yml"}

    monkeypatch.setattr("plugin.service_api.request_blocking", request)
    (tmp_path / "shop.yml").write_text("groups: []")
    assert main(["telemetry", "rules", "--load", str(tmp_path / "shop.yml")]) == 0
    assert main(["telemetry", "rules", "--delete", "api:shop.yml"]) == 0
    assert main(["telemetry", "rules", "--load", str(tmp_path / "missing.yml")]) == 1
    path = "/v1/telemetry/rule-files/shop.yml"
    assert requests == [("PUT", path, {"text": "groups: []"}), ("DELETE", path, None)]
    assert "cannot read" in capsys.readouterr().err


def test_alerts_escape_control_characters(monkeypatch, capsys):
    alert = {
        "labels": {"alertname": "Down", "node": "\x1b[2J"},
        "annotations": {"summary": "two\nlines"},
        "state": "firing",
        "activeAt": "2026-01-02T03:04:05.678Z",
        "value": "+Inf",
    }
    monkeypatch.setattr("plugin.service_api.request_blocking", lambda *_: {"data": {"alerts": [alert]}})
    assert main(["telemetry", "alerts"]) == 0
    _, row = capsys.readouterr().out.splitlines()
    assert row.split() == ["Down", "firing", "2026-01-02T03:04:05Z", "inf", "node=\\x1b[2J", "two\\nlines"]
