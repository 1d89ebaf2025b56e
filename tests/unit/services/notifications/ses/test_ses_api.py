"""The messages that SES builds, and the input that it rejects."""

import asyncio
import json
import random
from base64 import b64encode, encodebytes
from email import message_from_bytes, policy
from types import SimpleNamespace
from urllib.parse import urlencode

import pytest

from cluster.replica import Overloaded
from net.http import Headers, Request
from runtime.pacing import CooperativeYielder
from services.notifications.ses import shapes
from services.notifications.ses.api import LARGE_REQUESTS_MAX, SesApi
from services.notifications.ses.message import parse_address, raw_mail
from services.notifications.ses.state import ResourceStore
from tests.unit.cluster.aws.fixed_user import FixedUser
from tests.unit.cluster.pipeline.standalone import new_pipeline
from tests.unit.services.notifications.mail.test_inbox import new_inbox

ENVELOPE = {"FromEmailAddress": "shop@example.test", "Destination": {"ToAddresses": ["ann@example.test"]}}
FORM = {
    "Action": "SendEmail",
    "Source": "shop@example.test",
    "Destination.ToAddresses.member.1": "ann@example.test",
    "Message.Subject.Data": "Hello",
    "Message.Body.Text.Data": "Text",
}
INJECTION = "x\r\nX-Injected: yes"


class Client:
    def __init__(self):
        self.stored = []
        self.turns = asyncio.Lock()
        randomness = SimpleNamespace(bytes=random.Random(1).randbytes)
        self.inbox = new_inbox()
        self.resources = ResourceStore(self.inbox)
        clock = SimpleNamespace(wall_s=lambda: 1e9)
        self._api = SesApi(new_pipeline(), FixedUser(), randomness, self, clock, self.resources)

    async def add(self, raw, sender, recipients, *, user, message_id):
        self.stored.append((raw, sender, recipients))
        return message_id

    @property
    def last(self):
        return message_from_bytes(self.stored[-1][0], policy=policy.default)

    async def post(self, target, body):
        return await self._api(Request("POST", target, Headers([]), body, "1.1"))

    async def send(self, operation="outbound-emails", **document):
        response = await self.post(f"/v2/email/{operation}", json.dumps(document).encode())
        return response.status, json.loads(response.body)


def simple(subject="Hello", **fields):
    return {"Simple": {"Subject": {"Data": subject}, "Body": {"Text": {"Data": "Text"}}, **fields}}


def attachment(content=b"data", **fields):
    return {"RawContent": b64encode(content).decode(), "FileName": "a.txt", **fields}


def template(data, **content):
    return {"Template": {"TemplateContent": content, "TemplateData": json.dumps(data)}}


async def test_a_message_has_its_texts_headers_and_attachments():
    client = Client()
    subject = "Grüße \u2028 " + "long " * 300 + "end"
    content = simple(
        subject,
        Body={"Text": {"Data": "Grüße\n"}, "Html": {"Data": "<b>Grüße</b>"}},
        Headers=[{"Name": "List-Unsubscribe", "Value": "<mailto:stop@example.test>"}],
        Attachments=[
            attachment(bytes(range(256)) * 4000, FileName='März "1".pdf'),
            attachment(b"", FileName='a "b".png', ContentDisposition="INLINE", ContentId="logo"),
        ],
    )
    to = {"ToAddresses": ['"Lee, Ann" <ann@example.test>', "Zoë <z@example.test>"], "BccAddresses": ["b@example.test"]}
    status, output = await client.send(
        FromEmailAddress="shop@example.test",
        FeedbackForwardingEmailAddress="r@example.test",
        Destination=to,
        Content=content,
    )
    raw, *envelope = client.stored[0]
    mail = client.last
    assert (status, envelope) == (200, ["r@example.test", ["ann@example.test", "z@example.test", "b@example.test"]])
    assert max(map(len, raw.split(b"\r\n"))) <= 998
    assert b"b@example.test" not in raw
    assert [each.display_name for each in mail["To"].addresses] == ["Lee, Ann", "Zoë"]
    assert (mail["Subject"], mail["List-Unsubscribe"]) == (subject, "<mailto:stop@example.test>")
    assert mail["Message-ID"] == f"<{output['MessageId']}@email.amazonses.com>"
    assert not any(part.defects for part in mail.walk())
    assert [part.get_content_subtype() for part in mail.walk()][:3] == ["mixed", "related", "alternative"]
    assert [(part.get_content_type(), part.get_filename(), part.get_content()) for part in list(mail.walk())[3:]] == [
        ("text/plain", None, "Grüße\n"),
        ("text/html", None, "<b>Grüße</b>"),
        ("image/png", 'a "b".png', b""),
        ("application/pdf", 'März "1".pdf', bytes(range(256)) * 4000),
    ]


@pytest.mark.parametrize(
    "changes",
    [
        {"FromEmailAddress": f"{INJECTION} <a@example.test>"},
        {"FromEmailAddress": "a@example.test\n"},
        {"FromEmailAddress": ""},
        {"ReplyToAddresses": [f"a@{INJECTION}"]},
        {"FeedbackForwardingEmailAddress": f"a@{INJECTION}"},
        {"Destination": {"BccAddresses": [f"a@{INJECTION}"]}},
        {"Destination": {"ToAddresses": ["a@example.test, b@example.test"]}},
        {"Destination": {"ToAddresses": ["a@example.test"] * 50, "CcAddresses": ["b@example.test"]}},
        {"Destination": {}},
        {"Content": simple(INJECTION)},
        {"Content": simple(Headers=[{"Name": "X-A", "Value": INJECTION}])},
        {"Content": simple(Headers=[{"Name": "X-A: b", "Value": "c"}])},
        {"Content": simple(Headers=[{"Name": "BCC", "Value": "a@example.test"}])},
        *({"Content": simple(Attachments=[attachment(**{name: INJECTION})])} for name in ("ContentType", "ContentId")),
        {"Content": template({"name": INJECTION}, Subject="{{name}}")},
        {"Content": template({}, Text="{{missing}}")},
        {"Content": template({"a": "x" * 100_000}, Text="{{a}}" * 1000)},
        {"Content": template({"a": 10**4000}, Text="{{a}}" * 5000)},
        {"Content": {"Template": {}}},
        {"Content": {"Template": {"TemplateContent": {}, "TemplateData": '{"a":' * 50_000}}},
        {"Content": {**simple(), "Raw": {"Data": ""}}},
        {"Content": {"Raw": {"Data": b64encode(b"To: " + b"(" * 5000).decode()}}, "Destination": {}},
        {"ReplyToAddresses": [""] * 30_000},
        {"UnknownField": {}},
    ],
)
async def test_invalid_input_stores_nothing(changes):
    client = Client()
    status, _ = await client.send(**{**ENVELOPE, "Content": simple(), **changes})
    assert (status, client.stored) == (400, [])


async def test_line_breaks_in_encoded_words_and_file_names_stay_encoded():
    client = Client()
    word = f"=?utf-8?b?{b64encode(INJECTION.encode()).decode()}?="
    content = simple(word, Attachments=[attachment(FileName=INJECTION)])
    await client.send(**ENVELOPE | {"FromEmailAddress": f"{word} <a@example.test>"}, Content=content)
    assert b"\nX-Injected" not in client.stored[0][0]


async def test_a_raw_message_is_unchanged_and_its_headers_supply_the_envelope():
    client = Client()
    raw = (
        b"From: Ren\xe9 <r@example.test>\nTo: a@example.test,\n B <b@example.test>\nBcc: c@example.test\n\nCc: d@x\xff"
    )
    content = {"Raw": {"Data": b64encode(raw).decode()}}
    await client.send(Content=content)
    await client.send(**ENVELOPE, Content=content)
    assert client.stored == [
        (raw, "r@example.test", ["a@example.test", "b@example.test", "c@example.test"]),
        (raw, "shop@example.test", ["ann@example.test"]),
    ]


async def test_each_bulk_entry_has_its_own_data_and_status():
    client = Client()
    content = template(
        {"name": "you", "order": {"id": 7}}, Subject="For {{ name }}", Html="{{{name}}} {a:{{order.id}}}"
    )
    replacement = {"ReplacementTemplate": {"ReplacementTemplateData": '{"name": "<Ann>"}'}}
    entry = {"Destination": ENVELOPE["Destination"]}
    entries = [entry, {"Destination": {"ToAddresses": ["ann"]}}, entry | {"ReplacementEmailContent": replacement}]
    request = {"FromEmailAddress": "shop@example.test", "DefaultContent": content}
    _, output = await client.send("outbound-bulk-emails", **request, BulkEmailEntries=entries)
    assert [each["Status"] for each in output["BulkEmailEntryResults"]] == ["SUCCESS", "INVALID_PARAMETER", "SUCCESS"]
    assert b"Subject: For you\r\n" in client.stored[0][0]
    assert (client.last["Subject"], client.last.get_content()) == ("For <Ann>", "<Ann> {a:7}")
    content["Template"]["Attachments"] = [attachment(bytes(1 << 20))]
    status, output = await client.send("outbound-bulk-emails", **request, BulkEmailEntries=[entry] * 50)
    assert (status, "25 MiB" in output["Message"], len(client.stored)) == (400, True, 2)


async def test_an_unavailable_inbox_gives_an_error_that_clients_retry():
    async def fail(*_, **__):
        raise Overloaded("the disks are full")

    client = Client()
    client.add = fail
    assert (await client.send(**ENVELOPE, Content=simple()))[0] == 503


async def test_a_form_may_have_an_empty_subject():
    client = Client()
    assert (await client.post("/", urlencode(FORM | {"Message.Subject.Data": ""}).encode())).status == 200
    assert (client.last["Subject"], client.last.get_content()) == ("", "Text")


async def test_a_large_form_is_decoded_in_steps():
    client = Client()
    text = "<é %+ a" * 100_000
    body = urlencode(FORM | {"Message.Body.Text.Data": text}).encode()
    task = asyncio.ensure_future(client.post("/", body))
    steps = 0
    while not task.done():
        await asyncio.sleep(0)
        steps += 1
    assert client.last.get_content() == text
    assert steps > len(body) >> 16


async def test_mutated_requests_never_cause_a_server_error():
    client = Client()
    draw = random.Random(5)
    raw = {"Raw": {"Data": b64encode(b"From: a@example.test\r\nTo: (c) b@example.test\r\n\r\n").decode()}}
    contents = simple(Attachments=[attachment()]), template({"a": "b"}, Text="{{a}}"), raw
    requests = [("/v2/email/outbound-emails", json.dumps({**ENVELOPE, "Content": each})) for each in contents]
    statuses = set()
    for _ in range(2000):
        target, text = draw.choice([*requests, ("/", urlencode(FORM))])
        start = draw.randrange(len(text))
        piece = draw.choice([b"", b"%", b"%0A", b"%ff", b"\xff", b".", b"&", b"\\n", b"\\ud800", b"<", b"A", b'"'])
        body = text[:start].encode() + piece + text[start + draw.randrange(4) :].encode()
        statuses.add((await client.post(target, body)).status)
    assert statuses == {200, 400}


def test_the_envelope_of_a_raw_message_accepts_irregular_addresses():
    mail = raw_mail(b"From: a@b <a@b>\r\nTo: c@d; e@f\r\n\r\n", "", [], "id")
    assert (mail.sender, mail.recipients) == ("a@b", ["c@d", "e@f"])


@pytest.mark.parametrize(
    "field",
    [
        "To: a@x B <b@x>",
        "To: <a@x> <b@x>",
        "Cc: <a@x> b@x",
        "Bcc: a@x (note, b@x",
        'To: "A <a@x>, "B" <b@x>',
        "To: A <>, b@x",
        "To: =?utf-8?q?Zo=C3=AB?=, b@x",
        "To: =?utf-8?q?a=40x_B_=3Cb=40x=3E?=",
        "To: a@x,\r\nb@x",
        pytest.param("X: y\r\n" * 2000 + "Bcc: a@x", id="too-many-lines"),
        pytest.param(f"X: {'y' * 70_000}\r\nBcc: a@x", id="too-long"),
    ],
)
def test_a_raw_message_is_rejected_if_a_recipient_could_be_lost(field):
    raw = f"From: s@x\r\nCc: c@x\r\n{field}\r\n\r\ntext".encode()
    with pytest.raises(ValueError, match="Illegal"):
        raw_mail(raw, "", [], "id")
    assert raw_mail(raw, "", ["d@x"], "id").recipients == ["d@x"]


@pytest.mark.parametrize(
    "field",
    ['"b@x, \\"B\\" <c@x>" <a@x>', "a@x <a@x>", "a@x (b@x (B))", "A (:-o) <a@x> (b@x)", "Team: a@x;, none:;", "a@x,"],
)
@pytest.mark.parametrize("end", ["", "\r\n", "\r\n\r\ntext"])
def test_names_comments_and_groups_are_not_recipients(field, end):
    assert raw_mail(f"From: s@x\r\nTo: {field}{end}".encode(), "", [], "id").recipients == ["a@x"]


def test_an_address_can_end_with_a_comment():
    assert [parse_address(each) for each in ("a@x (Shop)", "A <a@x>(Shop)")] == [("", "a@x"), ("A", "a@x")]


def test_an_address_is_not_taken_for_the_name_of_the_next_one():
    for first in ("A <a@x>,", '"A" <a@x>', "a@x;"):
        with pytest.raises(ValueError, match="Illegal address"):
            parse_address(f"{first} B <b@x>")
    for name in ('"a@x, A"', "b@x", "B, Inc."):
        assert parse_address(f"{name} <b@x>") == (name.strip('"'), "b@x")


def test_the_envelope_includes_a_recipient_that_is_encoded_whole():
    raw = b"From: a@b\r\nTo: =?utf-8?q?Zo=C3=AB_=3Cz=40x=3E?=, b@x\r\n\r\n"
    assert raw_mail(raw, "", [], "id").recipients == ["z@x", "b@x"]


async def test_the_parameters_of_older_signatures_are_ignored():
    form = FORM | {"AWSAccessKeyId": "key", "Timestamp": "2026-01-01T00:00:00Z"}
    assert (await Client().post("/", urlencode(form).encode())).status == 200


@pytest.mark.parametrize("key", ['"Template"', r'"\u0054emplate"'])
@pytest.mark.parametrize("operation", ["outbound-bulk-emails", "outbound-emails"])
async def test_concurrent_requests_with_templates_are_limited(operation, key):
    async def add(*_, user, message_id):
        active.append(active[-1] + 1)
        for _ in range(100):
            await asyncio.sleep(0)
        active.append(active[-1] - 1)
        return message_id

    client = Client()
    active = [0]
    client.add = add
    fields = {
        "FromEmailAddress": ENVELOPE["FromEmailAddress"],
        "DefaultContent": template({}, Subject="a", Text="b"),
        "BulkEmailEntries": [{"Destination": ENVELOPE["Destination"]}],
    }
    if operation == "outbound-emails":
        fields = ENVELOPE | {"Content": fields["DefaultContent"]}
    body = json.dumps(fields).replace('"Template"', key).encode()
    responses = await asyncio.gather(*(client.post(f"/v2/email/{operation}", body) for _ in range(10)))
    assert ([each.status for each in responses], max(active)) == ([200] * 10, LARGE_REQUESTS_MAX)


async def test_the_base64_of_a_raw_message_can_have_line_breaks():
    http = SimpleNamespace(query="", body=urlencode({"RawMessage.Data": encodebytes(b"x" * 100)}).encode())
    assert (await shapes.decode_form(http, shapes.SendRawEmail, CooperativeYielder())).raw_message.data == b"x" * 100


async def test_a_request_waits_for_its_turn_before_it_is_validated():
    client = Client()
    async with client.turns:
        sending = asyncio.create_task(client.send())
        for _ in range(100):
            await asyncio.sleep(0)
        assert not sending.done()
    assert (await sending)[0] == 400


async def test_a_request_reports_the_size_of_its_rendered_mail(monkeypatch):
    sizes = []
    execute = SesApi.execute

    def record(api, request, decoded):
        sizes.append(request.decoded_bytes)
        return execute(api, request, decoded)

    monkeypatch.setattr(SesApi, "execute", record)
    client = Client()
    await client.send(**ENVELOPE, Content=template({"a": "x" * 1000}, Text="{{a}}" * 1000))
    assert sizes == [len(client.stored[0][0])]


async def test_long_headers_fill_their_encoded_words():
    client = Client()
    value = "aü€😀" * 500
    await client.send(**ENVELOPE, Content=simple(Headers=[{"Name": "X-Long", "Value": value}]))
    assert client.last["X-Long"] == value
    assert client.stored[0][0].count(b"=?UTF-8?B?") <= len(value.encode()) / 36 + 1
    assert max(map(len, client.stored[0][0].split(b"\r\n"))) <= 76


async def test_headers_that_would_hide_the_content_from_the_inbox_are_rejected():
    client = Client()
    headers = [{"Name": f"X-{number}", "Value": "😀" * 2000} for number in range(9)]
    status, output = await client.send(**ENVELOPE, Content=simple(Headers=headers))
    assert (status, client.stored) == (400, [])
    assert "encoded headers exceed" in output["Message"]
