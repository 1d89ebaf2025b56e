"""The SMTP server's replies, limits and faults."""

import random
import smtplib
import socket
from contextlib import ExitStack, suppress

import pytest

from services.notifications.mail.config import MESSAGE_BYTES_MAX
from services.notifications.mail.smtp_port import CONNECTIONS_MAX
from tests.conformance.clusters import wait_for
from tests.conformance.faults.rules import fault_rule
from tests.conformance.notifications.mail_client import new_address

MESSAGE = b"Subject: hello\r\n\r\ntext\r\n"


def converse(mail, script):
    """Sends all commands at once, closes the sending side, and returns the codes of the replies."""
    with mail.smtp() as smtp:
        smtp.send(script)
        smtp.sock.shutdown(socket.SHUT_WR)
        lines = smtp.file.read().split(b"\r\n")[:-1]
        smtp.close()
    return [int(line[:3]) for line in lines if line[3:4] != b"-"]


def test_extensions(mail):
    with mail.smtp() as smtp:
        smtp.ehlo()
    features = {"size": "26214400", "8bitmime": "", "smtputf8": "", "auth": " LOGIN PLAIN", "help": ""}
    assert smtp.esmtp_features == features


def test_cram_md5_accepts_any_password_and_records_the_user(mail):
    recipient = new_address()
    with mail.smtp() as smtp:
        smtp.ehlo()
        smtp.user, smtp.password = "ann lee", "any"
        smtp.auth("CRAM-MD5", smtp.auth_cram_md5)
        smtp.sendmail("a@example.test", [recipient], MESSAGE)
    assert mail.get("message/latest", query=f"bcc:{recipient}")["Username"] == "ann lee"
    assert converse(mail, b"EHLO a\r\nAUTH CRAM-MD5\r\n*\r\nAUTH CRAM-MD5\r\n!\r\n") == [250, 334, 501, 334, 501]


@pytest.mark.parametrize(
    "raw",
    [
        b"Subject: \xe9t\xe9\r\nContent-Type: text/plain; charset=koi8-r\r\n\r\n\xf0\xd2\x00\xff\r\n",
        b".first\r\n.\r\n..\r\nsentence.\r\n.\r\n",
        b"Subject: bare\n\nLF\n.\n.\r\nand CR\r.\r\n",
        b"\r\n" + b"x" * 1_000_000 + b".\r\n",
        b"\r\n.\r\n." * 30_000 + b"\r\n",
        b"\n.\n..a" * 30_000 + b"\r\n",
    ],
    ids=["8-bit", "dots", "bare-line-ends", "long-line", "dots-across-reads", "dots-after-bare-line-ends"],
)
def test_mail_is_kept_byte_for_byte(mail, raw):
    assert mail.get(f"message/{mail.send(raw)}/raw") == raw


def test_a_single_period_after_a_bare_line_feed_is_content(mail):
    recipient = new_address()
    raw = b"\n.class {}\n.\nMAIL FROM:<a@b>\n.\r\nRSET\r\n"
    script = b"HELO a\r\nMAIL FROM:<a@b>\r\nRCPT TO:<%s>\r\nDATA\r\n%s.\r\n" % (recipient.encode(), raw)
    assert converse(mail, script) == [250, 250, 250, 354, 250]
    assert mail.get("message/latest/raw", query=f"bcc:{recipient}") == raw


def test_the_reply_has_the_id_in_the_words_of_mailpit(mail):
    with mail.smtp() as smtp:
        smtp.ehlo()
        smtp.mail("a@example.test")
        smtp.rcpt(new_address())
        words, _, mail_id = smtp.data(MESSAGE)[1].decode().rpartition(" ")
    assert words == "2.0.0 Ok: queued as"
    assert mail.get(f"message/{mail_id}/raw") == MESSAGE


def test_the_size_limit(mail):
    raw = (b"x" * 1022 + b"\r\n") * (MESSAGE_BYTES_MAX // 1024)
    mail_id = mail.send(raw)
    assert mail.get(f"message/{mail_id}/raw") == raw
    mail.request("DELETE", "/api/v1/messages", {"IDs": [mail_id]})
    with mail.smtp() as smtp:
        smtp.ehlo()
        assert smtp.mail("a@example.test", [f"SIZE={len(raw) + 1}"])[0] == 552
        smtp.mail("a@example.test")
        smtp.rcpt("b@example.test")
        assert smtp.data(b"x" + raw)[0] == 552
        assert smtp.sendmail("a@example.test", ["b@example.test"], MESSAGE) == {}


def test_international_addresses_the_null_sender_and_an_empty_message(mail):
    recipient = f"zoë-{new_address()}"
    script = f"EHLO a\r\nMAIL FROM:<> SMTPUTF8 AUTH=<>\r\nRCPT TO:<{recipient}>\r\nDATA\r\n.\r\nQUIT\r\n"
    assert converse(mail, script.encode()) == [250, 250, 250, 354, 250, 221]
    message = mail.get("message/latest", query=f"bcc:{recipient}")
    assert (message["ReturnPath"], message["Size"]) == ("", 0)


@pytest.mark.parametrize(
    ("script", "codes"),
    [
        (b"DATA\r\nRCPT TO:<a@b>\r\nBDAT 1\r\nSTARTTLS\r\nAUTH \xc2\xa0\r\n", [503, 503, 500, 454, 501]),
        (b"MAIL FROM:<a@\r\nMAIL FROM:" + b"(" * 900 + b"\r\nMAIL FROM:<a@b> X=1\r\n", [553, 553, 555]),
        (b"MAIL FROM:<a@localhost:3000>\r\nMAIL FROM:<a@localhost>\r\nRCPT TO:<>\r\n", [553, 250, 501]),
        (b"NOOP " + b"x" * 2000 + b"\r\nNOOP " + b"x" * 100_000 + b"\r\nNOOP\r\n", [500, 500, 250]),
        (b"HELO a\r\nNOOP " + b"x" * 995 + b"\r\nNOOP " + b"x" * 996 + b"\r\n", [250, 250, 500]),
        (b"AUTH PLAIN\r\n*\r\nAUTH PLAIN !\r\nauth login\r\nYQ==\r\nYg==\r\n", [334, 501, 501, 334, 334, 235]),
        (b"MAIL FROM:<a@b>\r\n" + b"RCPT TO:<a@b>\r\n" * 1001, [250] * 1001 + [452]),
        (b"MAIL FROM:<a@b>\r\nRCPT TO:<a@b>\r\nDATA\r\nunfinished\r\n", [250, 250, 354]),
        (b"GET / HTTP/1.1\r\n" * 9, [500, 500, 500, 500, 502]),
    ],
    ids=[
        "sequence",
        "addresses",
        "port",
        "long-lines",
        "long-lines-after-helo",
        "auth",
        "recipients",
        "disconnect",
        "http",
    ],
)
def test_invalid_commands(mail, script, codes):
    assert converse(mail, b"EHLO a\r\n" + script) == [250, *codes]


@pytest.mark.parametrize("greeting", [b"EHLO", b"HELO", b"HELO a"])
def test_lenient_greetings_and_parameters(mail, greeting):
    script = b"\r\nAUTH PLAIN AGEAYg==\r\nMAIL FROM:<a@b> RET=HDRS ENVID=1\r\n"
    script += b"RCPT TO:<c@d> notify=NEVER ORCPT=rfc822;c@d\r\n"
    assert converse(mail, greeting + script) == [250, 235, 250, 250]


def test_random_commands_cause_no_internal_error(mail):
    generator = random.Random(1)
    verbs = [
        b"MAIL FROM:",
        b"RCPT TO:",
        b"VRFY ",
        b"AUTH PLAIN ",
        b"AUTH LOGIN",
        b"HELP ",
        b"EHLO ",
        b"RSET ",
        b"NOOP ",
    ]
    atoms = [*(bytes([byte]) for byte in b'<>@"\\()[],;:=. a\r\0\xff'), b"<a@b>", b" SIZE=", "²".encode(), b"=?a?q?b?="]
    lines = [
        generator.choice(verbs) + b"".join(generator.choices(atoms, k=generator.randrange(8))) for _ in range(3000)
    ]
    codes = converse(mail, b"\r\n".join([b"EHLO a", b"MAIL FROM:<a@b> SIZE=\xc2\xb2", *lines, b""]))
    assert (len(codes), 421 in codes) == (3002, False)


def test_the_connection_limit(mail):
    with ExitStack() as stack, pytest.raises(smtplib.SMTPConnectError, match="Too many connections"):  # noqa: PT012
        for _ in range(CONNECTIONS_MAX + 1):
            stack.enter_context(mail.smtp())


@pytest.mark.parametrize(
    ("operation", "fault", "seen", "is_stored"),
    [
        ("DATA", "drop-request", "Connection unexpectedly closed", False),
        ("DATA", "drop-response", "Connection unexpectedly closed", True),
        ("DATA", "error", "451", False),
        ("DATA", "error=554", "554", False),
        ("DATA", "delay=10ms", "", True),
        ("DATA", "delay-response=10ms", "", True),
        ("RCPT", "error", "450", False),
        ("RCPT", "drop-response", "Connection unexpectedly closed", False),
        ("MAIL", "error=421", "421", False),
    ],
)
def test_faults(mail, notifications_cluster, operation, fault, seen, is_stored):
    address = new_address()
    error = ""
    with fault_rule(notifications_cluster.data_dir, f"smtp:{operation}:{address} {fault}") as rule:
        try:
            with mail.smtp() as smtp:
                smtp.sendmail(address, [address], MESSAGE)
        except smtplib.SMTPException as raised:
            error = str(raised)
        assert seen in error if seen else not error
        assert rule.hits == 1
        (entry,) = (each for each in rule.entries() if each.operation == operation)
        assert (entry.protocol, list(entry.resources)) == ("smtp", [address])
    assert len(mail.search(f"bcc:{address}")) == is_stored


def test_delayed_mail_is_stored_after_its_client_has_left(mail, notifications_cluster):
    address = new_address()
    with notifications_cluster.fault(f"smtp:DATA:{address} delay=100s") as fault:
        with suppress(smtplib.SMTPServerDisconnected), mail.smtp() as smtp:
            smtp.send(f"HELO a\r\nMAIL FROM:<a@b>\r\nRCPT TO:<{address}>\r\nDATA\r\ntext\r\n.\r\n")
            wait_for("the request is delayed", lambda: fault.hits, 30)
            smtp.close()
        assert not mail.search(f"bcc:{address}")
    notifications_cluster.heal()
    wait_for("the mail is stored", lambda: mail.search(f"bcc:{address}"), 30)
