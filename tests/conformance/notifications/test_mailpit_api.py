"""Mailpit's HTTP API: its fields, its changes, and the sandbox around mail content."""

from email.message import EmailMessage

import pytest

from tests.conformance.notifications.mail_client import new_address

COMMON = "ID MessageID From To Cc Bcc ReplyTo Subject Username Tags Size Attachments"


def rich_message(recipient):
    message = EmailMessage()
    message["From"] = "Shop <shop@example.test>"
    message["To"] = recipient
    message["Subject"] = "Über"
    message["Date"] = "Tue, 01 Jan 2030 10:00:00 +0100"
    message["Message-ID"] = "<1@a>"
    message["X-Tags"] = "billing"
    message["List-Unsubscribe"] = "<mailto:stop@example.test>, <https://example.test/stop>"
    message.set_content('<link rel="preconnect" href="//a.test"><img src="cid:logo"><script>a()</script>Hi', "html")
    message.add_related(b"GIF89a", "image", "gif", cid="<logo>", disposition="inline")
    message.add_attachment(b"<svg/>", "image", "svg+xml", filename='a"; b.svg')
    return message.as_bytes(policy=message.policy.clone(linesep="\r\n"))


def test_fields(mail):
    recipient = new_address()
    mail_id = mail.send(rich_message(recipient), recipient)
    page = mail.get("search", query=recipient)
    assert set(page) == {"total", "unread", "count", "messages_count", "messages_unread", "start", "tags", "messages"}
    assert (page["count"], page["messages_count"], page["messages_unread"], "billing" in page["tags"]) == (
        1,
        1,
        1,
        True,
    )
    assert set(page["messages"][0]) == set(f"{COMMON} Read Created Snippet".split())
    message = mail.get(f"message/{mail_id}")
    assert set(message) == set(f"{COMMON} ReturnPath ListUnsubscribe Date Text HTML Inline".split())
    assert (message["Date"], message["Text"], message["MessageID"]) == ("2030-01-01T10:00:00+01:00", "Hi", "1@a")
    assert message["ListUnsubscribe"]["Links"] == ["mailto:stop@example.test", "https://example.test/stop"]
    assert [(each["PartID"], each["ContentID"]) for each in message["Inline"]] == [("1.2", "logo")]
    assert mail.get(f"message/{mail_id}/headers")["Message-Id"] == ["<1@a>"]
    info = mail.get("info")
    assert info["Messages"] == page["total"]
    assert info["RuntimeStats"]["SMTPAccepted"] >= 1
    assert "billing" in mail.get("tags")
    assert [mail.request("GET", path).status for path in ("/", "/livez", "/readyz")] == [200, 200, 200]


def test_send(mail):
    files = [
        {"Content": "data:a/b;base64,aG\r\nk=", "Filename": "a.txt"},
        {"content": "A" * (3 << 20), "ContentID": "logo"},
    ]
    body = {
        "From": {"Email": "shop@example.test", "Name": 'Zoë "<Z>"'},
        "to": [{"email": "ann@example.test", "Name": None}],
        "Cc": None,
        "Bcc": ["bob@example.test"],
        "ReplyTo": [{"Email": "help@example.test", "Name": "Help, EU"}],
        "Subject": "Über",
        "Text": "text",
        "HTML": "<b>html</b>",
        "Tags": ["a", "b"],
        "Headers": {"X-A": "b", "Content-Language": "de", "Return-Path": "<a@b>", "Message-Id": "<1@a>"},
        "Attachments": files,
    }
    mail_id = mail.request("POST", "/api/v1/send", body, {"authorization": "Basic YW5uOmI="}).json()["ID"]
    message = mail.get(f"message/{mail_id}")
    assert all(message[name] == body[name] for name in ("Subject", "Text", "HTML", "Tags"))
    assert [
        tuple(each.values()) for each in (message["From"], *message["To"], *message["Bcc"], *message["ReplyTo"])
    ] == [
        ('Zoë "<Z>"', "shop@example.test"),
        ("", "ann@example.test"),
        ("", "bob@example.test"),
        ("Help, EU", "help@example.test"),
    ]
    assert (message["MessageID"], message["Inline"][0]["ContentID"], message["Username"]) == ("1@a", "logo", "ann")
    assert mail.get(f"message/{mail_id}/part/{message['Attachments'][0]['PartID']}") == b"hi"
    assert mail.get(f"message/{mail_id}/headers")["X-A"] == ["b"]
    for change in (
        {"From": None},
        {"to": [], "Bcc": []},
        {"to": [{"Email": "a"}]},
        {"Subject": "a\r\nBcc: b@c"},
        {"Headers": {"To": "a@b"}},
        {"Headers": {"Message-ID": "a\nb"}},
        {"Attachments": [{"Content": "!"}]},
        {"Text": 1},
        {"Unknown": [{}] * 50_000},
    ):
        response = mail.request("POST", "/api/v1/send", body | change)
        assert (response.status, list(response.json())) == (400, ["Error"]), change
    assert mail.request("GET", "/view/latest").data == b"<b>html</b>"
    assert mail.request("GET", "/view/" + mail.send(b"\r\ntext\r\n")).data == b"text\r\n"


def test_optional_features_are_reported_as_disabled(mail):
    chaos = mail.request("GET", "/api/v1/chaos")
    features = mail.get("webui")
    assert (chaos.status, chaos.data) == (400, b"Chaos is not enabled")
    assert (features["ChaosEnabled"], features["MessageRelay"]["Enabled"]) == (False, False)


def test_content_is_sandboxed(mail):
    mail_id = mail.send(rich_message(new_address()))
    paths = [f"/view/{mail_id}.html", f"/view/{mail_id}.txt", f"/api/v1/message/{mail_id}/part/2"]
    html, text, svg = responses = [mail.request("GET", path) for path in paths]
    for response in responses:
        policy = response.headers["content-security-policy"]
        assert policy.startswith("sandbox ")
        assert ("default-src 'none'" in policy, "script" in policy, "same-origin" in policy) == (True, False, False)
        assert response.headers["x-content-type-options"] == "nosniff"
    assert (b'src="data:image/gif;base64,R0lGODlh"' in html.data, b"<link" in html.data) == (True, False)
    assert (text.data, svg.data) == (b"Hi", b"<svg/>")
    assert svg.headers["content-disposition"] == 'attachment; filename="a%22%3B%20b.svg"'


def test_the_html_view_has_no_frames(mail):
    mail_id = mail.send(b"Content-Type: text/html\r\n\r\n<IFRAME src=//a.test></iframe><frame src=//a.test>\r\n")
    html = mail.request("GET", f"/view/{mail_id}.html").data
    assert html == b"<x-IFRAME src=//a.test></iframe><x-frame src=//a.test>\r\n"


def test_pages_read_status_and_deletion(mail):
    recipient = new_address()
    third, second, first = reversed([mail.send(b"\r\ntext\r\n", recipient) for _ in range(3)])
    assert [each["ID"] for each in mail.get("messages", start=1, limit=2)["messages"]] == [second, first]
    assert mail.get("message/latest", peek=1)["ID"] == third
    mail.get(f"message/{first}")
    assert mail.search(f"{recipient} is:read") == [first]
    assert mail.request("PUT", "/api/v1/messages", {"Read": True, "Search": recipient}).data == b"ok"
    mail.request("PUT", "/api/v1/messages", {"read": False, "ids": [second]})
    assert mail.search(f"{recipient} is:unread") == [second]
    mail.request("DELETE", "/api/v1/messages", {"IDs": [first, "missing"]})
    mail.request("DELETE", "/api/v1/search", query=f"{recipient} is:unread")
    assert mail.search(recipient) == [third]
    assert mail.request("DELETE", "/api/v1/messages").data == b"ok"
    assert mail.get("messages")["total"] == 0
    assert mail.request("GET", "/api/v1/message/latest").status == 404


@pytest.mark.parametrize(
    ("method", "path", "options", "status"),
    [
        ("GET", "/api/v1/search", {}, 400),
        ("GET", "/api/v1/search", {"query": "after:soon"}, 400),
        ("GET", "/api/v1/search", {"query": "after:2030-01-01", "tz": "../x"}, 400),
        ("GET", "/api/v1/messages", {"limit": "-1"}, 400),
        ("DELETE", "/api/v1/search", {"query": "to:"}, 400),
        ("DELETE", "/api/v1/search", {"query": "-smaller:1g"}, 400),
        ("DELETE", "/api/v1/messages", {"body": b"{"}, 400),
        ("DELETE", "/api/v1/messages", {"body": {"ID": "a"}}, 400),
        ("PUT", "/api/v1/messages", {"body": b'{"IDs":' + b"[" * 100_000}, 400),
        ("PUT", "/api/v1/messages", {"body": {"IDs": ["a"], "Search": "b"}}, 400),
        ("POST", "/api/v1/send", {"body": b'{"To":' + b"[" * 100_000}, 400),
        ("GET", "/api/v1/message/missing/raw", {}, 404),
        ("GET", "/api/v1/message/latest/part/9", {}, 404),
        ("GET", "/view/latest.html", {}, 404),
        ("POST", "/api/v1/message/latest/release", {}, 404),
        ("DELETE", "/api/v1/messages", {"headers": {"origin": "https://example.com"}}, 403),
        ("GET", "/api/v1/messages", {"headers": {"host": "example.com"}}, 421),
    ],
)
def test_invalid_requests_change_nothing(mail, method, path, options, status):
    mail_id = mail.send(b"\r\ntext\r\n")
    assert mail.request(method, path, **options).status == status
    assert mail.get(f"message/{mail_id}/raw")
