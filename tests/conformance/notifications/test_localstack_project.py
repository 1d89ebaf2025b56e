"""A project that was written for LocalStack: its init scripts, its routes, and SES's stored resources."""

import json
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

from orrery.testing import Cluster
from tests.conformance.notifications.test_project import call

PROJECT = 'services = ["s3", "ses"]\ndev = true\n[create]\ninit = ["init"]\n'
SCRIPT = """
import os, urllib.error, urllib.request
for target, body in (("secretsmanager.CreateSecret", b"{}"), ("", b"Action=CreateReceiptRuleSet&Version=2010-12-01")):
    headers = {"X-Amz-Target": target} if target else {}
    try:
        urllib.request.urlopen(urllib.request.Request(os.environ["AWS_ENDPOINT_URL"], body, headers))
    except urllib.error.HTTPError:
        pass
"""
SES = {"Version": "2010-12-01"}


def test_stored_resources_survive_a_crash_but_not_a_reset(tmp_path):
    with Cluster(["s3", "ses"], profile="small", dev=True) as cluster:
        template = {"Template.TemplateName": "welcome", "Template.SubjectPart": "{{#if a}}Hi{{/if}}"}
        call(cluster, "RequestId", Action="CreateTemplate", **template, **SES)
        call(cluster, "RequestId", Action="VerifyEmailIdentity", EmailAddress="a@example.test", **SES)
        cluster.kill("notifications-1")
        cluster.start("notifications-1")
        assert call(cluster, "member", Action="ListIdentities", **SES) == ["a@example.test"]
        envelope = {"Source": "a@example.test", "Destination.ToAddresses.member.1": "b@example.test"}
        content = {"Template": "welcome", "TemplateData": '{"a": 1}'}
        call(cluster, "MessageId", Action="SendTemplatedEmail", **envelope, **content, **SES)
        with urlopen(f"{cluster.env['AWS_ENDPOINT_URL']}/_aws/ses") as response:
            assert [each["Subject"] for each in json.load(response)["messages"]] == ["Hi"]
        cluster.reset()
        assert call(cluster, "Name", Action="ListTemplates", **SES) == []
        assert call(cluster, "member", Action="ListIdentities", **SES) == []


def test_a_script_that_ignores_missing_apis_gets_a_summary_line(tmp_path):
    (tmp_path / "orrery.toml").write_text(PROJECT)
    (tmp_path / "init").mkdir()
    (tmp_path / "init/1.py").write_text(SCRIPT)
    (tmp_path / "init/2.sh").write_text("true")
    command = [Path(sys.executable).with_name("orrery"), "run", "--ports", "auto", "--", "true"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    (summary,) = [line for line in result.stderr.splitlines() if "does not have" in line]
    assert summary.startswith("orrery: warning: init: `init/1.py` called")
    assert summary.endswith(": secretsmanager, ses CreateReceiptRuleSet")
