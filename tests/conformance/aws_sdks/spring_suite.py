"""Tests SNS, SQS and SES with Spring Cloud AWS."""

import json
import os
from contextlib import closing
from pathlib import Path

from tests.conformance.clients import BUILD_DIR, JAVA, build_or_skip, java_class_path, run_session
from tests.conformance.clusters import OrreryCluster
from tests.conformance.notifications.mail_client import MailClient

PROJECT = Path(__file__).parent / "spring"
CHECKS = ("envelope", "headers", "fifo", "batch", "http", "sms", "mail_sender", "java_mail_sender")
TEXT = 'Grüße <&> "😀"'
PROPERTIES = (
    # The SDK's message manager accepts only certificates from AWS's hosts (see docs/compatibility.md).
    "--spring.cloud.aws.sns.verification=false",
    *("--server.address=127.0.0.1", "--server.port=0"),
    *("--spring.main.banner-mode=off", "--logging.level.root=off"),
)


def test_spring_cloud_aws(data_dir):
    libraries = java_class_path("spring", PROJECT)
    classes = BUILD_DIR / "spring-classes"
    options = ("-encoding", "UTF-8", "-parameters", "-proc:none")
    build_or_skip("javac", *options, "-cp", libraries, "-d", str(classes), "Session.java", folder=PROJECT)
    session = [*JAVA, "-cp", f"{libraries}{os.pathsep}{classes}", "Session"]
    with closing(OrreryCluster(data_dir, services="objects,broker,notifications")) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        assert variables["AWS_ENDPOINT_URL"].startswith("http://127.0.0.1:")
        variables |= {"AWS_CONFIG_FILE": os.devnull, "AWS_SHARED_CREDENTIALS_FILE": os.devnull}
        variables |= {"AWS_EC2_METADATA_DISABLED": "true"}
        assert run_session(session, *PROPERTIES, variables=variables, within_s=600) == dict.fromkeys(CHECKS, "ok")
        recipients = ("+15555550100", "simple@example.test", "mime@example.test")
        inbox = MailClient(variables)
        sms, simple, mime = (inbox.get("message/latest", query=f"to:{each}") for each in recipients)
    assert [each["Text"].strip() for each in (sms, simple, mime)] == [TEXT] * 3
    assert (simple["Subject"], mime["Subject"], mime["HTML"]) == ("Grüße", "Grüße", "<p>Hi</p>")
    assert [(each["FileName"], each["Size"]) for each in mime["Attachments"]] == [("order.bin", 3)]
