"""`orrery mail`, the fixture's `wait_for_mail`, the console's page, and the mail of examples/notify."""

import json
import select
import socket
import subprocess
import threading
from base64 import b64decode
from contextlib import closing, suppress
from functools import partial

import pytest
import urllib3
from botocore.exceptions import ClientError

from examples.notify.channels import send as send_notification
from examples.notify.people import Person
from orrery.testing import Cluster, ClusterError
from tests.conformance.clusters import ORRERY, wait_for
from tests.conformance.console.stores import console_request
from tests.conformance.console.tab import MARKUP, WITHIN_S, Tab
from tests.conformance.faults.aws_cluster import AwsCluster, failure_of
from tests.conformance.notifications.mail_client import MailClient, new_address
from tests.unit.orrery.console.browser import CHROMIUM, browser
from tests.waiting import until

PIXEL = b64decode("iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg==")
FRAME = "document.querySelector('#page iframe')?.contentDocument"


@pytest.fixture
def to():
    return new_address()


@pytest.fixture
def handle(aws):
    cluster = Cluster()
    cluster.env = aws.env
    return cluster


def send(aws, to, subject, text="Text", html="<p>HTML</p>", attachments=()):
    body = {"Text": {"Data": text}, "Html": {"Data": html}}
    content = {"Simple": {"Subject": {"Data": subject}, "Body": body, "Attachments": list(attachments)}}
    envelope = {"FromEmailAddress": "shop@example.test", "Destination": {"ToAddresses": [to]}}
    return aws.client("sesv2").send_email(**envelope, Content=content)["MessageId"]


def mail(aws, *arguments):
    command = [ORRERY, "mail", *arguments, "--data-dir", aws.folder]
    return subprocess.run(command, capture_output=True, timeout=60, check=False)


def test_the_command_lists_shows_waits_and_deletes(aws, to):
    first = send(aws, to, "=?utf-8?q?One_=1B[2J?=", "Line\x1b]0;title\x07\r\nNext")
    second = send(aws, to, "Two words")
    listed = mail(aws, "list").stdout
    shown = mail(aws, "show", first).stdout
    assert first.encode() in listed
    assert b"\x1b" not in listed + shown
    assert shown.endswith(b"\n\nLine\\x1b]0;title\\x07\nNext\n")
    assert b"\r\nSubject: Two words\r\n" in mail(aws, "raw", second).stdout
    assert [each["ID"] for each in json.loads(mail(aws, "search", "subject:Two words", to, "--json").stdout)] == [
        second
    ]
    assert len(json.loads(mail(aws, "search", f"to:{to} -is:tagged", "--json").stdout)) == 2
    assert [json.loads(mail(aws, "wait", f"to:{to}", "--json").stdout)["ID"] for _ in range(2)] == [first, second]
    assert mail(aws, "wait", f"to:{to}", "--timeout", "0").returncode == 1
    assert mail(aws, "delete").returncode == 2
    assert mail(aws, "delete", first).returncode == 0
    assert [mail(aws, "show", each).returncode for each in (first, second)] == [1, 0]


def test_the_command_uses_the_envelope_negated_terms_and_latest(aws, to):
    sent = MailClient(aws.env).send(b"Subject: bare\r\n\r\n", to)
    assert "From: <shop@example.test>" in aws.command("mail", "show", "latest")
    assert to in aws.command("mail", "search", "-has:attachment", f"bcc:{to}", "-is:read", "--limit", "1")
    assert mail(aws, "delete", sent, "missing").returncode == 1
    assert mail(aws, "delete", "latest").returncode == 0
    assert mail(aws, "show", sent).returncode == 1


def test_the_fixture_returns_each_matching_message_once(aws, handle, to):
    send(aws, f"other-{to}", "Welcome")
    sent = [send(aws, to, subject) for subject in ("Welcome", 'Your "code"', "Welcome again")]
    assert handle.wait_for_mail(to.upper(), '"code"')["ID"] == sent[1]
    assert [handle.wait_for_mail(to=to, query="subject:welcome")["ID"] for _ in range(2)] == [sent[0], sent[2]]
    with pytest.raises(ClusterError, match=f"other-{to}"):
        handle.wait_for_mail(to=to, timeout=0)
    with pytest.raises(ClusterError, match="rejected"):
        handle.wait_for_mail(query="after:never")
    later = threading.Timer(0.2, send, (aws, to, "Late"))
    later.start()
    assert handle.wait_for_mail(to=to, timeout=60)["Subject"] == "Late"
    later.join()


def test_the_fixture_finds_mail_behind_newer_messages(aws, handle, to, monkeypatch):
    monkeypatch.setattr("orrery.testing.mail.MESSAGES_MAX", 1)
    sent = [send(aws, to, "First"), send(aws, new_address(), f"{to} für"), send(aws, new_address(), "Last")]
    assert handle.wait_for_mail(to=to, timeout=0)["ID"] == sent[0]
    assert handle.wait_for_mail(subject=f"{to} für", timeout=0)["ID"] == sent[1]


def test_the_notify_example_sends_its_mail_to_the_inbox(aws, handle, to, monkeypatch):
    monkeypatch.delenv("SMTP_URL", raising=False)
    with pytest.raises(ValueError, match="--services mail"):
        send_notification("mail", Person(mail=to), "order-17", "Shipped", "A lamp")
    monkeypatch.setenv("SMTP_URL", aws.env["SMTP_URL"])
    send_notification("mail", Person(mail=to), "order-17", "Shipped", "A lamp")
    assert handle.wait_for_mail(to=to, subject="Shipped")["Text"].strip() == "A lamp"


@pytest.mark.rotating
def test_the_tools_and_ses_work_with_tls_and_users(tmp_path, to, monkeypatch):
    with closing(AwsCluster(tmp_path, "notifications", "--profile", "small", "--secure", "--users")) as aws:
        handle = Cluster()
        handle.env = aws.env
        for name, value in aws.env.items():
            monkeypatch.setenv(name, value)
        send_notification("mail", Person(mail=to), "order-17", "Shipped", "A lamp")
        assert handle.wait_for_mail(to=to)["Subject"] == "Shipped"

        ann = json.loads(aws.command("users", "add", "ann", "--json"))
        certificate = aws.env["ORRERY_CERTIFICATE_FILE"], aws.env["ORRERY_KEY_FILE"]
        ses = aws.client("ses", keys=(ann["access_key_id"], ann["secret_access_key"]), client_cert=certificate)
        request = {"RawMessage": {"Data": f"From: {to}\r\nTo: {to}\r\n\r\n"}}

        def send_as_ann():
            with suppress(ClientError):
                return ses.send_raw_email(**request)

        aws.command("users", "roles", "add", "sender")
        aws.command("users", "roles", "assign", "sender", "ann")
        aws.command("users", "grants", "add", "sender", "notifications", "write", "--kind=sns")
        wait_for("the user exists", lambda: failure_of(ses.send_raw_email, **request) == ("AccessDenied", 403), 30)
        aws.command("users", "grants", "add", "sender", "notifications", "write", "--kind=inbox")
        wait_for("the grant has arrived", send_as_ann, 30)
        assert json.loads(aws.command("mail", "wait", "--json"))["Username"] == "ann"

        console = aws.env["ORRERY_CONSOLE_URL"].partition("#")[0].rstrip("/")
        tls = aws.env["ORRERY_CA_FILE"]
        pool = urllib3.PoolManager(ca_certs=tls, cert_file=certificate[0], key_file=certificate[1], timeout=60)
        aws.command("users", "grants", "add", "sender", "console", "read")
        login = urllib3.make_headers(basic_auth=f"ann:{ann['password']}")
        log_in = partial(pool.request, "POST", f"{console}/api/login", headers=login)
        wait_for("the login succeeds", lambda: log_in().status == 200, 30)
        cookie = log_in().headers["set-cookie"].partition(";")[0]

        def status(path):
            return pool.request("GET", f"{console}/api/{path}", headers={"cookie": cookie}).status

        wait_for("the console has the grant", lambda: status("pages") == 200, 30)
        assert status("services/notifications/api/v1/messages") == 403
        aws.command("users", "grants", "add", "sender", "notifications", "read", "--kind=inbox")
        wait_for("the page can read", lambda: status("services/notifications/api/v1/messages") == 200, 30)
        assert status("views/notifications/0") == 403
        unread = send_as_ann()["MessageId"]
        for query in ("", "?peek=false"):
            assert status(f"services/notifications/api/v1/message/{unread}{query}") == 200
        assert json.loads(aws.command("mail", "wait", "--json"))["ID"] == unread

        session = log_in()
        headers = {"cookie": session.headers["set-cookie"].partition(";")[0]}
        delete = partial(pool.request, "POST", f"{console}/api/calls/notifications/delete_mail", json={"id": unread})
        assert delete(headers=headers).status in (401, 403)
        headers["x-orrery-edit-token"] = session.json()["edit_token"]
        wait_for("the user can delete", lambda: delete(headers=headers).status == 200, 30)
        assert status(f"services/notifications/api/v1/message/{unread}") == 404


def test_the_console_relays_large_mail_and_marks_truncated_text(aws, to):
    api = aws.env["ORRERY_CONSOLE_URL"].partition("/#")[0] + "/api/services/notifications/api/v1/message"
    for lines, is_truncated in ((4096, False), (4097, True)):
        raw = b"Subject: long\r\n\r\n" + (b"x" * 1022 + b"\r\n") * lines
        sent = MailClient(aws.env).send(raw, to)
        assert urllib3.request("GET", f"{api}/{sent}/raw", timeout=60).data.endswith(raw)
        message = urllib3.request("GET", f"{api}/{sent}", timeout=60).json()
        assert (len(message["Text"]), "Truncated" in message) == (4 << 20, is_truncated)


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
async def test_the_console_shows_mail_without_scripts_or_requests(aws, handle, to, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        html = f"""<html dir=rtl onclick="top.hasRun = true">
            <meta http-equiv="refresh" content="0; url={url}/refresh"><link rel="preconnect" href="{url}">
            <link rel="stylesheet" href="{url}/css"><style>@import "{url}/import"; h1 {{ color: rgb(1, 2, 3) }}</style>
            <body style="margin: 30px; background: url({url}/background)"><h1>Receipt</h1>
            <script>top.hasRun = true</script><script src="{url}/script"></script><svg onload="top.hasRun = true"></svg>
            <img id="remote" src="{url}/image" onerror="top.hasRun = true"><img id="logo" src="CID:logo%40x">
            <p id="css" style="background: url(cid:logo@x)"></p>
            <iframe src="{url}/frame"></iframe><video src="{url}/video" autoplay></video>
            <a id="script" href="javascript:top.hasRun = true">a</a><a id="web" href="{url}/link">b</a>
            <form action="{url}/form"><button>c</button></form>"""
        text = f"{MARKUP} ({url}/a?b&c)."
        logo = {"RawContent": PIXEL, "FileName": "logo.png", "ContentDisposition": "INLINE", "ContentId": "logo@x"}
        sent = send(aws, to, MARKUP, text, html, [logo, {"RawContent": b"\xff\x00", "FileName": "receipt.bin"}])
        send(aws, f"x{to[1:]}", "Unrelated")
        async with browser(tmp_path / "profile") as session:
            await session.open("about:blank")
            tab = Tab(session)
            await tab.visit(aws.env["ORRERY_CONSOLE_URL"])
            await tab.click("#navigation a", "Mail")
            await tab.expect_text(".row strong", "Unrelated")
            await tab.enter("q", f"to:{to}")
            await session.evaluate("document.querySelector('#page form').requestSubmit()")
            await tab.expect(".row strong", MARKUP)
            await tab.click(".row", MARKUP)
            await tab.expect("article h2", MARKUP)
            await until(lambda: session.evaluate(f"{FRAME}?.querySelector('#logo')?.naturalWidth"), within_s=WITHIN_S)
            await until(lambda: session.evaluate(f"{FRAME}.querySelector('#remote').complete"), within_s=WITHIN_S)
            await tab.expect_text(".blocked", "2 remote images are blocked")
            style = f"[getComputedStyle({FRAME}.querySelector('h1')).color, getComputedStyle({FRAME}.body).margin]"
            assert await session.evaluate(style) == ["rgb(1, 2, 3)", "30px"]
            assert await session.evaluate(f"{FRAME}.dir") == "rtl"
            assert "data:image/png" in await session.evaluate(f"{FRAME}.querySelector('#css').style.backgroundImage")
            clicks = f"window.opened = []; open = url => opened.push(url); {FRAME}.querySelectorAll('a, button')"
            assert await session.evaluate(f"{clicks}.forEach(each => each.click()); opened") == [f"{url}/link"]
            await tab.click(".tabs button", "Text")
            await tab.expect("article pre", text)
            assert await tab.texts("article pre a") == [f"{url}/a?b&c"]
            await tab.click(".tabs button", "Headers")
            await tab.expect_text("article td", f"<{sent}@email.amazonses.com>")
            assert await tab.texts("#page img, #page b") == []
            await session.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
            await tab.click(".files button", "receipt.bin")
            await until((tmp_path / "receipt.bin").exists, within_s=WITHIN_S)
            assert (tmp_path / "receipt.bin").read_bytes() == b"\xff\x00"
            assert not await session.evaluate("window.hasRun")
        assert select.select([listener], [], [], 0)[0] == [], "the browser has connected to the message's server"
    assert handle.wait_for_mail(to=to, timeout=0)["ID"] == sent


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
async def test_the_console_marks_and_deletes_mail(aws, to, tmp_path):
    for subject in ("First", "Second", "Third"):
        send(aws, to, subject)
    other = send(aws, new_address(), "Other")
    for call, fields in (("delete_mail", {}), ("mark_mail", {"is_read": True})):
        request = partial(console_request, aws.env, f"calls/notifications/{call}")
        assert request(fields | {"id": other}, has_key=False).status == 403
        assert [request(fields | selection).status for selection in ({}, {"id": ""})] == [400, 400]
    async with browser(tmp_path / "profile") as session:
        await session.open("about:blank")
        tab = Tab(session)
        await tab.visit(aws.env["ORRERY_CONSOLE_URL"].replace("#", f"?page=notifications/mail&q=to:{to}#"))
        await tab.click(".row", "Second")
        await tab.click("article button", "Mark as read")
        await tab.expect(".unread strong", "Third", "First")
        await tab.click("section button", "Mark matches as read")
        await tab.expect(".unread strong")
        await tab.click("article button", "Mark as unread")
        await tab.expect(".unread strong", "Second")
        await tab.click("article button", "Delete")
        await tab.submit("Delete")
        await tab.expect(".row strong", "Third", "First")
        await tab.click("section button", "Delete matches")
        await tab.submit("Delete")
        await tab.expect_text("#page nav", "0 messages")
        await tab.click("#navigation a", "Mail")
        await tab.expect_text(".unread strong", "Other")
        await tab.click("section button", "Delete all")
        await tab.submit("Delete")
        await tab.expect_text("#page nav", "0 messages")


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
async def test_the_table_of_subscriptions_fits_the_console(aws, tmp_path):
    sns = aws.client("sns")
    queue = "arn:aws:sqs:us-east-1:000000000000:missing_billing_queue"
    topic = sns.create_topic(Name="orders_for_the_console")["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue)
    sns.publish(TopicArn=topic, Message="paid")
    async with browser(tmp_path / "profile") as session:
        await session.open("about:blank")
        tab = Tab(session)
        await tab.visit(aws.env["ORRERY_CONSOLE_URL"])
        await tab.click("button.service", "notifications")
        await tab.click("button.name", "orders_for_the_console")
        await tab.expect_text(".detail td td", "NOT_FOUND")
        listing = "document.querySelector('.listing')"
        assert await session.evaluate(f"{listing}.scrollWidth - {listing}.clientWidth") == 0
