"""The inbox's records, retention and search, on an unreplicated state."""

import asyncio
import random
from contextlib import nullcontext, suppress
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from cluster.replica import CommandRefused, LocalReplica, Overloaded
from cluster.replica.record_machine import in_memory_state_machine
from cluster.replica.state import StateReplica
from services.notifications.mail import mime
from services.notifications.mail.api import MailpitApi
from services.notifications.mail.config import MESSAGE_BYTES_MAX, MailSection
from services.notifications.mail.inbox import CHUNK_BYTES, DiskFull, Inbox, MessageTooLarge
from services.notifications.mail.search import normalize, parse_query, parse_time_ms
from services.notifications.mail.state import EVICTED, CleanUp, InboxState, PutChunk

NOON_S = 1_893_499_200  # 2030-01-01T12:00Z
LARGE = b"\n" + random.Random(1).randbytes(2 * CHUNK_BYTES)


def new_inbox(reject_reason=str, **limits):
    machine = in_memory_state_machine(InboxState)
    generator = random.Random(1)
    clock = SimpleNamespace(wall_s=lambda: NOON_S)
    randomness = SimpleNamespace(bytes=generator.randbytes)
    return Inbox(StateReplica(LocalReplica(machine), machine), MailSection(**limits), clock, randomness, reject_reason)


def record_kinds(inbox):
    return b"".join(key[:1] for key, _ in inbox.shard.state.scan(b"", b"x"))


async def test_a_repeated_id_is_stored_once_and_deletion_leaves_no_records():
    inbox = new_inbox()
    assert [await inbox.add(raw, "", [], message_id="a-1") for raw in (LARGE, LARGE + b"other")] == ["a-1", "a-1"]
    assert (await inbox.content("a-1"), record_kinds(inbox)) == (LARGE, b"cccest")
    await inbox.delete(["a-1", "a-1"])
    assert (await inbox.content("a-1"), record_kinds(inbox), inbox.shard.state.size) == (None, b"", 0)


async def test_a_read_succeeds_without_its_flag_only_on_full_disks():
    inbox = new_inbox()
    mail_id = await inbox.add(b"\ntext", "", [])
    inbox.set_read = AsyncMock(side_effect=Overloaded("timeout"))
    api = MailpitApi(MagicMock(), inbox, MagicMock(), bool, dict)
    with pytest.raises(Overloaded):
        await api._view(MagicMock(http=SimpleNamespace(query="")), f"{mail_id}.txt")
    inbox.reject_reason = lambda: "the disk is full"
    assert (await api._view(MagicMock(http=SimpleNamespace(query="")), f"{mail_id}.txt")).body == b"text"


@pytest.mark.parametrize("references", [0, 1, 1000])
async def test_the_reservation_covers_a_page_that_repeats_an_image(references):
    html = (
        b"Content-Type: text/html\n\n<p>"
        + b"<img src=cid:other>" * 40
        + "<img src=cid:a><img src=c\u0131d:a>".encode() * references
    )
    image = b"Content-Type: image/png\nContent-ID: <a>\n\n" + b"x" * 10_000
    raw = b"Content-Type: multipart/related; boundary=b\n\n--b\n%b\n--b\n%b\n--b--\n" % (html, image)
    inbox = new_inbox()
    budget = MagicMock()
    budget.reserve.return_value = nullcontext()
    api = MailpitApi(MagicMock(), inbox, budget, bool, dict)
    page = await api._view(MagicMock(http=SimpleNamespace(query="")), f"{await inbox.add(raw, '', [])}.html")
    assert page.body.count(b"data:image/png") == references
    assert len(page.body) <= budget.reserve.call_args.args[0] <= 2 * len(page.body) + 4 * len(raw)


async def test_an_aborted_upload_cannot_continue():
    inbox = new_inbox()
    await inbox.shard.propose(PutChunk(b"u", 0, b"data"))
    assert (await inbox.search(), InboxState(inbox.shard.state.engine).uploads) == ([], {b"u": 1})
    await inbox.shard.propose(CleanUp([b"u"], 1, 1))
    with pytest.raises(CommandRefused):
        await inbox.shard.propose(PutChunk(b"u", 1, b"data"))
    assert record_kinds(inbox) == b""


async def test_retention_evicts_the_oldest_and_survives_a_restart():
    inbox = new_inbox(messages_max=3, bytes_max=len(LARGE) + 1)
    for name in "dcba":
        await inbox.add(b"x", "", [], message_id=name)
    assert await inbox.search() == ["a", "b", "c"]
    await inbox.add(LARGE, "", [], message_id="large")
    await inbox.set_read(["a"], is_read=True)
    state = InboxState(inbox.shard.state.engine)
    assert [(name, entry.is_read) for name, entry in state.entries.items()] == [("a", True), ("large", False)]
    assert (state.size, state.count(EVICTED)) == (len(LARGE) + 1, 3)


async def test_rejections():
    with pytest.raises(MessageTooLarge):
        await new_inbox().add(bytes(MESSAGE_BYTES_MAX + 1), "", [])
    with pytest.raises(DiskFull):
        await new_inbox(lambda: "the disk is full").add(b"", "", [])


async def test_notifications():
    inbox = new_inbox()
    for recipient in ("+15550100", "+15550100", "ann@example.test"):
        await inbox.add_notification("1", recipient, "é\r\nX-Tags: injected", "code 1234")
    (sms,) = await inbox.search(parse_query("to:+15550100 tag:sms 1234"))
    assert inbox.shard.state.summary(sms).subject == "é\r\nX-Tags: injected"
    assert len(await inbox.search(parse_query("-is:tagged to:ann"))) == 1


@pytest.fixture
async def filled():
    inbox = new_inbox()
    header = b"From: Ann Lee <ann@a>\nTo: bob@b\nCc: cy@c\nReply-To: re@r\nSubject: Your invoice\nMessage-ID: <m1@a>\n"
    await inbox.add(header + b"X-Tags: Billing\n\nPay  by\nFriday", "ann@a", ["bob@b", "hid@h"], message_id="a")
    await inbox.add(b"To: ann@a\nContent-Type: image/gif; name=cat.gif\n\n" + b"x" * 2000, "", [], message_id="b")
    await inbox.set_read(["a"], is_read=True)
    return inbox


@pytest.mark.parametrize(
    ("query", "found"),
    {
        'from:"ann lee"': "a", "TO:ANN": "b", "cc:cy bcc:hid reply-to:re@": "a", "addressed:ann@a": "ba",
        'subject:"r inv"': "a", "-subject:invoice": "b", "message-id:<m1@a>": "a", "is:read": "a", "is:unread": "b",
        "!is:read": "b", "has:attachments": "b", "has:inline": "", "tag:billing": "a", "tag:bill": "", "is:tagged": "a",
        '"pay by friday"': "a", '"friday pay"': "", "friday pay": "a", '-"by friday"': "b", "cat.gif": "b", "to": "",
        "larger:1k": "b", "smaller:1.5KB": "a", "after:2030/1/1 before:01/02/2030": "ba", "-after:2030-01-01": "",
        'after:"2030-01-01 12:01"': "", "before:2030-01-01T13:01:00+01:00": "ba", f"after:{NOON_S + 1}": "",
    }.items(),
)  # fmt: skip
async def test_search(filled, query, found):
    assert "".join(await filled.search(parse_query(query))) == found


async def test_dates_in_a_time_zone(filled):
    assert await filled.search(parse_query("after:2030-01-01T12:30", "Europe/Berlin")) == ["b", "a"]


async def test_random_queries_are_evaluated_or_rejected(filled):
    generator = random.Random(1)
    atoms = [*'-!": /.TZ+²\0', "to:", "after:", "larger:", "is:read", "tag:", "0001-01-01", "9999-12-31", "23", "k"]
    for _ in range(3000):
        terms = []
        with suppress(ValueError):
            terms = parse_query("".join(generator.choices(atoms, k=6)), generator.choice(("", "Asia/Tokyo", "Asia")))
        assert set(await filled.search(terms)) <= {"a", "b"}
    with pytest.raises(ValueError, match="at most"):
        parse_query("a " * 33)


async def test_parsers_and_searches_take_turns_by_slice(monkeypatch):
    inbox = new_inbox()
    steps = []
    iteration = 0
    await inbox.add(b"\nfirst", "", [])
    monkeypatch.setattr(mime, "normalize", lambda text: steps.append((iteration, text.strip()[:5])) or text)
    work = asyncio.gather(
        *(inbox.add(raw, "", []) for raw in [b"Subject: " + b"x" * 5000 + b"\n\n"] * 20 + [b"\nsmall"] * 20),
        *(inbox.search([lambda _: steps.append((iteration, "query"))]) for _ in range(20)),
    )
    while not work.done():
        iteration += 1
        await asyncio.sleep(0)
    assert len({*steps}) == len(dict(steps)) == 60
    assert [text for _, text in steps[:20]] == ["small"] * 20


@pytest.mark.parametrize(("part", "text"), [("ΠΡΟΣ", "ΠΡΟΣΦΟΡΑ"), ("istanbul", "İSTANBUL"), ("οδος", "ΟΔΟΣ")])
def test_case_does_not_depend_on_the_neighboring_letters(part, text):
    assert normalize(part) in normalize(text)


@pytest.mark.parametrize("text", ["2030-12-31+02:00", "20301231120000Z", "2030-12-31x12"])
def test_a_time_must_be_separated_from_its_date(text):
    with pytest.raises(ValueError, match="invalid date"):
        parse_time_ms(text)
