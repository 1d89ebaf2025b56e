"""Parsing and displaying well-formed, broken and hostile mail."""

import asyncio
import base64
import quopri
import random
import time
from contextlib import suppress
from email.mime.application import MIMEApplication
from email.mime.multipart import MIMEMultipart

import msgspec
import pytest

from net.http import HttpError
from services.notifications.mail import content, mime
from services.notifications.mail.headers import _CODECS, decode_words
from services.notifications.mail.mime import Mail
from services.notifications.mail.state import Address

MULTIPART = b'Content-Type: multipart/mixed; boundary="b"\r\n\r\n'
SAMPLE = (
    b'From: =?utf-8?q?Zo=C3=AB?= <a+tag@b>\r\nTo: "x, y" <c@d>, e@f (g)\r\nDate: Tue, 1 Jan 2030 10:00:00 +0100\r\n'
    + MULTIPART
    + b"--b\r\nContent-Type: text/html; charset=utf-8\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\n"
    b'<a href=3D"x">&amp;=C3=AB</a><img src=3D"cid:1">\r\n--b\r\nContent-ID: <1>\r\nContent-Type: image/gif\r\n'
    b"Content-Disposition: inline; filename*0*=utf-8''%C3; filename*1*=%AB\r\nContent-Transfer-Encoding: base64\r\n\r\n"
    b"R0lGODlh\r\n--b--\r\n"
)


async def display(raw):
    """Computes all that the inbox stores or the API shows, and returns the details."""
    mail = await Mail.parse(raw)
    msgspec.msgpack.encode(await mail.summarize("a@b", ["c@d"], "", 0))
    details = await content.details_of(mail)
    msgspec.json.encode([details, content.headers_of(mail)])
    with suppress(HttpError):
        await content.html_response(mail)
    return details


@pytest.mark.parametrize(
    ("raw", "text"),
    [
        (b"Content-Type: text/plain; charset=KOI8-R\r\n\r\n\xf0\xd2\xc9", "При"),
        (b"Content-Type: text/plain; charset=iso-2022-jp\r\n\r\n\x1b$BF|K\\\x1b(B", "日本"),
        (b"Content-Type: text/plain; charset=Shift_JIS\r\n\r\n\x93\xfa", "日"),
        (b"Content-Type: text/plain; charset=utf-16\r\n\r\n\xff\xfea\0", "a"),
        (b"Content-Type: text/plain; charset=us-ascii\r\n\r\n\xc3\xa9", "é"),
        (b"Content-Type: text/plain; charset=ANSI_X3.4-1968\r\n\r\n\xc3\xa9", "é"),
        (b"Content-Type: text/plain; charset=zlib\r\n\r\n\x80 \xc3\xa9", "\ufffd é"),
        (b"Content-Transfer-Encoding: BASE64\n\naG\n!k", "hi"),
        (b"Content-Transfer-Encoding: base64\n\naGVsbG8=\r\nd29ybGQhIQ==\r\nYQ", "helloworld!!a"),
        (b"Content-Type: text/html\n\n<META charset='windows-1251'>\xcf\xf0\xe8", "При"),
        (b"Content-Type: text/html; charset=utf-8\n\n<meta charset=koi8-r>\xc3\xa9", "é"),
        (b"Content-Type: text/plain; charset=utf-7\n\n+2AA-", "\ufffd"),
        (b"Content-Type: text/plain; charset=utf-16\n\n\0a", "a"),
        (b"Subject: undeclared\n\n\xe9 \xc3\xa9", "\ufffd é"),
        (b"Content-Type: text/plain; charset=utf-16le\n\n\0\xd8", "\ufffd"),
        (b"Content-Type: text/plain;\r\ncharset=koi8-r\r\n\r\n\xf0\xd2\xc9", "При"),
        (b"Subject: a\r\nno empty line\r\n\r\nNote: b", "no empty line\r\n\r\nNote: b"),
        (b"Subject: Hi\r\nHello\r\nCode: 1\r\nBye", "Hello\r\nCode: 1\r\nBye"),
        (b"Subject: Hi,\r\ncode 1\r\n\r\nBye", "code 1\r\n\r\nBye"),
        (b"no header\r\nNote: a", "no header\r\nNote: a"),
        (b"no header\r\nat all", "no header\r\nat all"),
        (b"Subject: a\r\r\n\r\r\ntext", "text"),
        (MULTIPART + b"no boundary", "no boundary"),
        (MULTIPART + b"--b\r\n\r\none\r\n--bb\r\n--b \n\nnot closed", "one\r\n--bb\nnot closed"),
        (b"Content-Type: text/html\n\n<title>t</title><p>a &lt; <a href='/?a&amp;b'>b</a><br>c", "a < b ( /?a&b )\nc"),
    ],
)
async def test_text(raw, text):
    assert (await display(raw))["Text"] == text


@pytest.mark.parametrize(
    ("html", "text"),
    [
        ('<a href="/?b=1&copy=3&region=eu&times;&#38;&notify">go</a>', "go ( /?b=1&copy=3&region=eu\xd7&&notify )"),
        ("""<a data-href=x title='>' href=" /it's ">go</a><a href=/b>b</a><a href="">c</a>""", "go ( /it's )b ( /b )c"),
        ('<img alt="a > b" src=x>1 < 2 &copy 3', "1 < 2 © 3"),
        ("<?xml a?><STYLE>a<b{}</style >a<!-- - <p>b --->c<!-- d", "ac"),
    ],
)
async def test_html_as_text(html, text):
    assert await Mail(b"").html_as_text(html) == text


@pytest.mark.parametrize(
    ("labels", "codec", "text"),
    [
        ("ISO-8859-1 latin1 latin-1 x-cp1252", "cp1252", "“5 €”"),
        ("Shift_JIS windows-31j x-sjis cp932", "cp932", "①髙㈱"),
        ("euc-jp x-euc-jp", "euc_jis_2004", "①日本"),
        ("iso-2022-jp", "iso2022_jp_ext", "日本ｶﾅ"),
        ("euc-kr ks_c_5601-1987 windows-949 cp949", "cp949", "똠"),
        ("ISO-2022-KR", "iso2022_kr", "한국"),
        ("big5 x-x-big5", "cp950", "碁恒€"),
        ("gb2312 GBK x-gbk", "gb18030", "镕😀"),
        ("HZ-GB-2312", "hz", "中文"),
        ("cp850 IBM850", "cp850", "Grüße"),
        ("x-cp1250 cp-1250", "cp1250", "Příliš"),
        ("iso-8859-8-i", "iso8859_8", "שלום"),
        ("x-mac-cyrillic", "mac_cyrillic", "При"),
        ("iso-8859-9", "cp1254", "“ğş”"),
        ("tis-620 windows-874", "cp874", "สวัสดี…"),
        ("utf-7 unicode-1-1-utf-7", "utf_7", "Grüße"),
    ],
)
async def test_charsets(labels, codec, text):
    for label in labels.split():
        data = text.encode(codec)
        assert decode_words(f"=?{label}?b?{base64.b64encode(data).decode()}?=") == text
        assert (await display(b"Content-Type: text/plain; charset=%s\n\n%s" % (label.encode(), data)))["Text"] == text


@pytest.mark.parametrize(
    ("field", "expected"),
    [
        ("a@b <a@b>, c@d; e@f,", [("a@b", "a@b"), ("", "c@d"), ("", "e@f")]),
        ("[Shop] (EU) Inc. <a@b> (c), d@e (f, (g))", [("[Shop] (EU) Inc.", "a@b"), ("f, (g)", "d@e")]),
        (r'"a \"<b>\", c: d" <e@f>, "g;h"@i', [('a "<b>", c: d', "e@f"), ("", '"g;h"@i')]),
        ("team: a@b, C <c@d>;, none:;, e@[IPv6:::1]", [("", "a@b"), ("C", "c@d"), ("", "e@[IPv6:::1]")]),
        (
            "=?UTF-8?q?J=C3=B6rg,_Shop?= <a@b>, =?UTF-8?q?c@d,e?=@f",
            [("Jörg, Shop", "a@b"), ("", "=?UTF-8?q?c@d"), ("", "e?=@f")],
        ),
        ("a@@b), C <c@d", [("", "a@@b)"), ("C", "c@d")]),
    ],
)
def test_addresses(field, expected):
    assert Mail(f"To: {field}".encode()).header.addresses("to") == [Address(*each) for each in expected]


@pytest.mark.parametrize("start", [b"\xef\xbb\xbf", b"X-A : b\r\n", b"X-A: b\r\nnot indented\r\n", b"From a 10:00\n"])
def test_irregular_lines_do_not_end_the_header(start):
    header = Mail(start + b"Subject: one\r\n\ttwo \r\n   three\r\nTo: a@b\r\n\r\n").header
    assert (header.get("subject"), header.get("to")) == ("one two three", "a@b")


@pytest.mark.parametrize(("body", "html"), [(b"--b\nContent-Type: text/html\n\nbody\n", "body"), (b"", "file")])
async def test_inline_text_files_are_listed(body, html):
    file = b"--b\nContent-Type: text/html\nContent-Disposition: inline; filename=a; filename*=utf-8''%C3%A4\n\nfile\n"
    details = await display(MULTIPART + file + body + file + b"--b--")
    assert (details["HTML"], [each["FileName"] for each in details["Inline"]]) == (html, ["ä", "ä"])


@pytest.mark.parametrize("value", [b"=?utf-8?q?=3Chttps=3A//a/?=\n =?utf-8?q?b=3E?=", b"<https://a/\n b>"])
async def test_long_unsubscribe_links(value):
    assert (await display(b"List-Unsubscribe: " + value))["ListUnsubscribe"]["Links"] == ["https://a/b"]


def test_encoded_words():
    assert decode_words("é =?utf-8?b?ww==?= =?UTF-8?B?qQ==?= and =?iso-8859-1?q?=E9_?=") == "é é and é "
    assert decode_words("=?utf-8?b?a?=") == "=?utf-8?b?a?="


async def test_summary():
    summary, text, tags = await (await Mail.parse(SAMPLE)).summarize("s@t", ["C@D", "h@i", "h@i"], "ann", 5)
    assert summary.addresses["from"] == [Address("Zoë", "a+tag@b")]
    assert summary.addresses["to"] == [Address("x, y", "c@d"), Address("g", "e@f")]
    assert summary.addresses["bcc"] == [Address("", "h@i")]
    assert (summary.snippet, summary.attachments, summary.inline, tags) == ("&ë ( x )", 0, 1, ("tag",))
    assert "zoë a+tag@b" in text
    assert (await display(SAMPLE))["Inline"][0]["FileName"] == "ë"


@pytest.mark.parametrize(("before", "charset"), [(99, "koi8-r"), (100, "")])
def test_the_number_of_parameters_is_limited(before, charset):
    header = Mail(b"Content-Type: text/plain" + b"; a=b" * before + b"; charset=koi8-r").header
    assert header.parameter("charset") == charset


def test_a_long_address_field_is_truncated_between_addresses():
    addresses = [f"customer-{number}@example.test" for number in range(1000)]
    found = [each.address for each in Mail(f"To: {', '.join(addresses)}".encode()).header.addresses("to")]
    assert len(found) > 500
    assert found == addresses[: len(found)]


@pytest.mark.parametrize("slice_bytes", [5, 6, 7, 64])
@pytest.mark.parametrize(
    ("name", "encode"), [("base64", base64.encodebytes), ("quoted-printable", quopri.encodestring)]
)
async def test_slices_do_not_change_the_content(monkeypatch, slice_bytes, name, encode):
    monkeypatch.setattr(mime, "SLICE_BYTES", slice_bytes)
    text = "".join(random.Random(slice_bytes).choices("aé€= ", k=999)) + "."
    body = encode(text.encode()).replace(b"\n", b"\r\n")
    raw = MULTIPART + b"--b\r\nContent-Transfer-Encoding: %s\r\n\r\n%s\r\n--b--" % (name.encode(), body)
    assert (await display(raw))["Text"] == text


async def test_every_charset_accepts_any_bytes():
    generator = random.Random(1)
    for charset in sorted(set(_CODECS.values())):
        data = bytes(generator.choices(b"\x1b$(B.N+-\x0e\xd8\xdc\xff\x80\0~{", k=200))
        await display(
            b"Subject: =?%s?b?%s?=\nContent-Type: text/plain; charset=%s\n\n%s"
            % (charset.encode(), base64.b64encode(data), charset.encode(), data)
        )


@pytest.mark.slow
async def test_mutated_mail_is_displayed():
    generator = random.Random(1)
    atoms = [*(bytes([byte]) for byte in b"\r\n\0\xff\"'()<>;:=?*%@,\\ -9"), b"--b\r\n", MULTIPART, b"&#99999999999;"]
    for _ in range(1500):
        raw = bytearray(SAMPLE)
        for _ in range(generator.randrange(1, 12)):
            at = generator.randrange(len(raw))
            raw[at : at + generator.randrange(4)] = generator.choice(atoms) * generator.choice((1, 1, 1, 30))
        await display(bytes(raw))


HOSTILE = {
    "empty-lines": lambda: MULTIPART + b"\n" * (25 << 20),
    "parts": lambda: MULTIPART + b"--b\n" * (1 << 20),
    "near-boundaries": lambda: MULTIPART + b"--bx\n" * (1 << 20),
    "depth": lambda: b"".join(b"Content-Type: multipart/a; boundary=%d\n\n--%d\n" % (n, n) for n in range(5000)),
    "fields": lambda: b"a:\n" * (1 << 20),
    "addresses": lambda: b"".join(name + b": " + b"a," * 9000 + b"\n" for name in (b"To", b"Cc", b"Bcc", b"From")),
    "group": lambda: b"To: g:" + b"@" * 20_000,
    "comments": lambda: b"To: " + b"(" * 100_000,
    "words": lambda: b"Subject: " + b"=?a?q?" * 9000 + b"\nTo: " + b"=?a?q?b?= " * 9000,
    "parameters": lambda: b'Content-Type: text/plain; a="' + b";" * 100_000,
    "html": lambda: b"Content-Type: text/html\n\n" + b"<link<a =cid:a&a" * 20_000 + b"<a" * 20_000,
    "unclosed-tag": lambda: b"Content-Type: text/html\n\n<" + b"a" * (1 << 20),
    **{
        f"unclosed-{start}": lambda start=start: b"Content-Type: text/html\n\n" + start.encode() * 200_000
        for start in ("<title", "<!--", "<a b='", "<a =")
    },
    "padding": lambda: b"Content-Transfer-Encoding: base64\n\n" + b"aa=" * 200_000,
    "unindented-lines": lambda: (b"a:\n" + b"b" * 900 + b"\n") * 2000,
    "quoting": lambda: b"To: " + b'"' * 20_000 + b"\nCc: " + b"()" * 10_000 + b"\nBcc: " + b"," * 20_000,
    "invalid-text": lambda: b"\n" + b"\x81" * (1 << 20),
}


@pytest.mark.parametrize("name", HOSTILE)
async def test_hostile_mail_does_not_hold_the_event_loop(name):
    """Measures CPU time, with a margin for slow machines. Without the limits, a step takes 0.2 s or more."""
    task = asyncio.ensure_future(display(HOSTILE[name]()))
    longest_s = 0.0
    while not task.done():
        before_s = time.thread_time()
        await asyncio.sleep(0)
        longest_s = max(longest_s, time.thread_time() - before_s)
    assert len((await task)["Attachments"]) <= mime.PARTS_MAX
    assert longest_s < 0.15


@pytest.mark.parametrize(
    "reference", ['"cid:logo (1).png"', "'cid:LOGO (1).png'", "cid:logo%20%281%29.png", '"cid:logo%20(1).png 2x"']
)
async def test_a_content_id_can_be_a_file_name(reference):
    image = b"--b\r\nContent-ID: <logo (1).png>\r\nContent-Type: image/gif\r\n\r\nGIF\r\n--b--\r\n"
    html = f"--b\r\nContent-Type: text/html\r\n\r\n<img src={reference}>\r\n".encode()
    page = (await content.html_response(await Mail.parse(MULTIPART + html + image))).body
    assert (b"data:image/gif;base64,R0lG" in page, b"cid:" in page) == (True, False)


async def test_fields_that_are_encoded_whole():
    message = MIMEMultipart()
    part = MIMEApplication(b"a")
    message["From"] = "Zoë <z@b>"
    part["Content-Disposition"] = 'attachment; filename="März  1\u202fPM.pdf"'
    part["Content-ID"] = "<1>"
    message.attach(part)
    assert [each["FileName"] for each in (await display(message.as_bytes()))["Attachments"]] == ["März  1\u202fPM.pdf"]
    assert (await Mail.parse(message.as_bytes())).header.addresses("from") == [Address("Zoë", "z@b")]


async def test_an_image_is_not_copied_for_references_beyond_the_limit():
    image = b"--b\r\nContent-ID: <a>\r\nContent-Type: image/gif\r\n\r\n%b\r\n--b--\r\n" % (b"G" * (5 << 20))
    html = b"--b\r\nContent-Type: text/html\r\n\r\n" + b'<img srcset="cid:a 2x">\r\n' * 10_000
    mail = await Mail.parse(MULTIPART + html + image)
    before_s = time.thread_time()
    page = (await content.html_response(mail)).body
    assert time.thread_time() - before_s < 3  # The copies would total 140 GB.
    assert (page.count(b"data:"), page.count(b"cid:a 2x")) == (2, 9998)


async def test_an_encoded_name_without_an_address_and_a_content_id_in_text():
    image = b"--b\r\nContent-ID: <a>\r\nContent-Type: image/gif\r\n\r\nGIF\r\n--b--\r\n"
    html = b'--b\r\nContent-Type: text/html\r\n\r\nUse "cid:a" <img src = "cid:a">\r\n'
    mail = await Mail.parse(b"From: =?utf-8?q?B=C3=BCro=2C_Nord?=\r\n" + MULTIPART + html + image)
    assert mail.header.addresses("from") == [Address("Büro, Nord", "")]
    assert (await content.html_response(mail)).body == b'Use "cid:a" <img src = "data:image/gif;base64,R0lG">'


async def test_too_many_attachments_do_not_displace_a_nested_body():
    body = b"--b\r\nContent-Type: multipart/alternative; boundary=c\r\n\r\n--c\r\n\r\ntext\r\n--c--\r\n"
    shown = await display(MULTIPART + body + b"--b\r\nContent-Disposition: attachment\r\n\r\na\r\n" * 600)
    assert (shown["Text"], [each["Size"] for each in shown["Attachments"]]) == ("text", [1] * (mime.PARTS_MAX - 2))


async def test_a_comment_or_a_language_does_not_hide_a_type_or_a_charset():
    mail = await Mail.parse(b"Content-Type: text/html (x=y); charset=koi8-r (Russian)\r\n\r\n\xf0\xd2\xc9")
    assert await mail.body("text/html") == decode_words("=?koi8-r*ru?b?8NLJ?=") == "\u041f\u0440\u0438"
    assert (await Mail.parse(b'Content-Disposition: filename="a (1).txt"\r\n\r\n')).parts[0].file_name == "a (1).txt"


def test_the_encoded_words_beyond_the_limit_stay_encoded():
    assert decode_words("=?utf-8?q?a?=," * 401) == "a," * 400 + "=?utf-8?q?a?=,"
