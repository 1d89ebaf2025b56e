"""The current code opens an inbox of release 0.5, which has no SES templates or identities."""

import json
from contextlib import closing
from types import SimpleNamespace

import pytest

from tests.conformance.clusters import ORRERY, OrreryCluster
from tests.conformance.notifications.mail_client import MailClient
from tests.conformance.notifications.test_project import call
from tests.upgrade.release import make_release, release_skip_reason

RELEASE = "0.5"
SERVICES = "notifications"
OPTIONS = ("--profile", "small", "--dev")
RAW = b"Subject: SMTP\r\n\r\nHello\r\n"
SES = {"Version": "2010-12-01"}
ENVELOPE = {"Source": "shop@example.test", "Destination.ToAddresses.member.1": "ann@example.test"}

pytestmark = pytest.mark.timeout(400)


def test_the_inbox_keeps_its_messages_and_accepts_templates(tmp_path):
    if reason := release_skip_reason(RELEASE):
        pytest.skip(reason)
    release = make_release(RELEASE)
    with closing(OrreryCluster(tmp_path, services=SERVICES, options=OPTIONS, orrery=release.orrery)) as cluster:
        env = json.loads(cluster.command("env", "--json"))
        aws = SimpleNamespace(env=env)
        mail = MailClient(env)
        smtp_id = mail.send(RAW)
        content = {"Message.Subject.Data": "SES", "Message.Body.Text.Data": "Hello"}
        (old_id,) = call(aws, "MessageId", Action="SendEmail", **ENVELOPE, **content, **SES)
        listed = mail.get("messages")
        cluster.command("down")

        cluster.orrery = ORRERY
        cluster.command("up", "--services", SERVICES, "--port-base", str(cluster.port_base), "--detach", *OPTIONS)
        mail = MailClient(env)
        assert mail.get("messages") == listed
        assert mail.get(f"message/{smtp_id}/raw") == RAW

        template = {"Template.TemplateName": "welcome", "Template.SubjectPart": "Welcome"}
        call(aws, "RequestId", Action="CreateTemplate", **template, **SES)
        (new_id,) = call(aws, "MessageId", Action="SendTemplatedEmail", Template="welcome", **ENVELOPE, **SES)
        assert [each["ID"] for each in mail.get("messages")["messages"]] == [new_id, old_id, smtp_id]
        assert call(aws, "SentLast24Hours", Action="GetSendQuota", **SES) == ["2.0"]
