"""Django, Nodemailer and Jakarta Mail send mail with their default settings, and with TLS and users."""

import hashlib
import json
import os
import smtplib
import socket
import ssl
import subprocess
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from urllib3 import make_headers

from orrery.supervision.certificates import CertificateAuthority
from orrery.testing import Cluster
from tests.conformance.clients import (
    BUILD_DIR,
    BUILD_S_MAX,
    JAVA,
    PYTHON,
    build_or_skip,
    clients_skip_reason,
    java_class_path,
    node_session,
    python_session,
    run_session,
)
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.conformance.notifications.mail_client import MailClient, new_address

HERE = Path(__file__).parent

pytestmark = pytest.mark.timeout(BUILD_S_MAX + 120)


@pytest.fixture(scope="module", params=["django", "nodemailer", "jakarta-mail"])
def session(request):
    name = request.param
    if name == "nodemailer":
        return node_session(name, HERE / "js")
    if name == "jakarta-mail":
        libraries = java_class_path(name, HERE / "java")
        classes = BUILD_DIR / f"{name}-classes"
        options = [*(f"-J{option}" for option in JAVA[1:]), "-encoding", "UTF-8"]
        build_or_skip("javac", *options, "-cp", libraries, "-d", str(classes), "Session.java", folder=HERE / "java")
        return [*JAVA, "-Dfile.encoding=UTF-8", "-cp", f"{libraries}{os.pathsep}{classes}", "Session"]
    if clients_skip_reason() or subprocess.run([PYTHON, "-c", "import django"], check=False).returncode:
        pytest.skip("Django is not installed: make clients")
    return python_session("tests.conformance.notifications.django_session")


@pytest.mark.parametrize("user", ["", "anyone"])
def test_default_settings(session, mail, user):
    recipient = new_address()
    url = mail.variables["SMTP_URL"].replace("://", f"://{user}:secret@" if user else "://")
    assert run_session(session, recipient, variables={"SMTP_URL": url}) == {"send": "ok"}
    message = mail.get("message/latest", query=f"to:{recipient}")
    assert message["From"] == {"Name": "Zoë", "Address": "shop@example.test"}
    assert message["Bcc"] == [{"Name": "", "Address": "audit@example.test"}]
    assert (message["Subject"], message["Username"]) == ("Grüße aus Köln", user)
    assert message["Text"].splitlines() == ["Danke schön", ".", "..end"]
    assert message["HTML"].strip() == "<p>Danke <b>schön</b></p>"
    (attachment,) = message["Attachments"]
    assert (attachment["FileName"], attachment["Size"]) == ("Übersicht.bin", 256)
    assert attachment["Checksums"]["SHA256"] == hashlib.sha256(bytes(range(256))).hexdigest()
    assert mail.get(f"message/{message['ID']}/part/{attachment['PartID']}") == bytes(range(256))


def test_starttls_with_a_configured_certificate(session, mail_cluster_with_certificate):
    """Django is told to use TLS, Nodemailer uses it because it is offered, and Jakarta Mail ignores it."""
    mail, ca_file = mail_cluster_with_certificate
    variables = {"EMAIL_USE_TLS": "1", "SSL_CERT_FILE": ca_file, "NODE_EXTRA_CA_CERTS": ca_file}
    recipient = new_address()
    assert run_session(session, recipient, variables=mail.variables | variables) == {"send": "ok"}
    assert len(mail.search(f"to:{recipient}")) == 1


def test_starttls_before_a_half_close_ends_the_session(mail_cluster_with_certificate):
    with closing(mail_cluster_with_certificate[0].smtp()) as smtp:
        smtp.sock.settimeout(30)  # The handshake's own timeout is 60 seconds.
        smtp.send(b"NOOP\r\n" * 100 + b"STARTTLS\r\n")
        smtp.sock.shutdown(socket.SHUT_WR)
        assert b"220 Ready to start TLS" in smtp.file.read()


@pytest.fixture(scope="module")
def mail_cluster_with_certificate(tmp_path_factory):
    authority = CertificateAuthority(tmp_path_factory.mktemp("authority"))
    issued = authority.issue("mail", ["127.0.0.1"])
    files = {"notifications.mail.certificate_file": issued.certificate, "notifications.mail.key_file": issued.key}
    with Cluster(["notifications"], profile="small", settings={key: str(files[key]) for key in files}) as cluster:
        yield MailClient(cluster.env), str(authority.certificate)


def test_a_secure_cluster_requires_tls_a_login_and_grants(tmp_path):
    options = ("--profile", "small", "--secure", "--users")
    with closing(OrreryCluster(tmp_path, services="notifications", options=options)) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        password = json.loads(cluster.command("users", "add", "ann", "--json"))["password"]
        cluster.command("users", "roles", "add", "sender")
        cluster.command("users", "grants", "add", "sender", "notifications", "write", "--kind=inbox")
        tls = ssl.create_default_context(cafile=variables["ORRERY_CA_FILE"])
        tls.load_cert_chain(variables["ORRERY_CERTIFICATE_FILE"], variables["ORRERY_KEY_FILE"])
        mail = MailClient(variables, ssl_context=tls)

        with mail.smtp() as smtp:
            smtp.ehlo()
            assert not smtp.has_extn("auth")
            assert smtp.mail("ann@example.test")[0] == 530
            smtp.send(b"STARTTLS\r\nRSET injected\r\n")
            assert smtp.getreply()[0] == 220
            smtp.sock = tls.wrap_socket(smtp.sock, server_hostname="127.0.0.1")
            smtp.file = None
            assert smtp.ehlo()[0] == 250
            with pytest.raises(smtplib.SMTPAuthenticationError):
                smtp.login("ann", "wrong")
            smtp.login("ann", password)
            assert smtp.mail("ann@example.test")[0] == 550
            cluster.command("users", "roles", "assign", "sender", "ann")
            wait_for("the grant has arrived", lambda: smtp.mail("ann@example.test")[0] == 250, 30)
            smtp.rcpt("QA-1@example.test")
            assert smtp.data(b"Subject: secure\r\n\r\n")[0] == 250
        with pytest.raises((OSError, smtplib.SMTPException)), mail.smtp() as smtp:  # noqa: PT012 - TLS 1.3 fails late
            smtp.starttls(context=ssl.create_default_context(cafile=variables["ORRERY_CA_FILE"]))
            smtp.ehlo()
        with mail.smtp() as smtp:
            smtp.starttls(context=tls)
            assert smtp.docmd("STARTTLS")[0] == 503
            assert smtp.login("root", urlsplit(variables["SMTP_URL"]).password)[0] == 235

        root = {"authorization": f"Bearer {variables['ORRERY_TOKEN']}"}
        path = "/api/v1/messages"
        (message,) = mail.request("GET", path, headers=root).json()["messages"]
        assert (message["Username"], message["Bcc"]) == ("ann", [{"Name": "", "Address": "QA-1@example.test"}])
        for method in ("GET", "DELETE"):
            assert mail.request(method, path, headers=make_headers(basic_auth=f"ann:{password}")).status == 403
        assert mail.request("GET", path, headers=make_headers(basic_auth="ann:wrong")).status == 401
        assert mail.request("GET", "/readyz").status == 200

        with mail.smtp() as smtp:
            smtp.starttls(context=tls)
            smtp.sendmail("a@example.test", ["b@example.test"], b"Subject: certificate\r\n\r\n")
        body = {"From": {"Email": "a@example.test"}, "Bcc": ["b@example.test"]}
        assert mail.request("POST", "/api/v1/send", body, make_headers(basic_auth=f"ann:{password}")).status == 200
        messages = mail.request("GET", path, headers=root).json()["messages"]
        assert [each["Username"] for each in messages] == ["ann", "root", "ann"]

        with closing(mail.smtp()) as smtp:  # The shutdown aborts a connection that stays open after QUIT.
            smtp.starttls(context=tls)
            assert smtp.docmd("QUIT")[0] == 221
            cluster.command("down")
        assert "unhandled error" not in cluster.logs()
