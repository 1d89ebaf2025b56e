"""Delivery channels. Each message carries an id that stays the same across retries."""

import base64
import hashlib
import hmac
import json
import os
import smtplib
import ssl
import time
from email.message import EmailMessage
from urllib.parse import unquote, urlsplit
from urllib.request import Request, urlopen

from examples.notify.people import Person

WITHIN_S = 10.0
SENDER = os.environ.get("MAIL_FROM", "orrery@localhost")


def send(channel: str, person: Person, id_: str, subject: str, text: str) -> None:
    """Sends a message. Raises OSError, ValueError, or an smtplib or http.client error if it is not accepted."""
    if channel == "mail":
        message = EmailMessage()
        message["From"] = SENDER
        message["To"] = person.mail
        message["Subject"] = " ".join(subject.split())
        message["Message-ID"] = f"<{id_}@{SENDER.partition('@')[2]}>"
        message.set_content(text)
        if not (url := urlsplit(os.environ.get("SMTP_URL", ""))).hostname:
            raise ValueError("SMTP_URL is not set; start the inbox with `orrery up --services mail`")
        with smtplib.SMTP(url.hostname, url.port or 25, timeout=WITHIN_S) as server:
            if ca_file := os.environ.get("ORRERY_CA_FILE"):
                context = ssl.create_default_context(cafile=ca_file)
                context.load_cert_chain(os.environ["ORRERY_CERTIFICATE_FILE"], os.environ["ORRERY_KEY_FILE"])
                server.starttls(context=context)
            if url.username:
                server.login(unquote(url.username), unquote(url.password or ""))
            server.send_message(message)
        return
    body = json.dumps({"id": id_, "subject": subject, "text": text}).encode()
    headers = {"content-type": "application/json", "webhook-id": id_, "webhook-timestamp": str(int(time.time()))}
    if channel == "webhook":
        # The standardwebhooks.com signature, which receivers can verify with existing libraries.
        signed = f"{id_}.{headers['webhook-timestamp']}.".encode() + body
        digest = hmac.digest(person.secret.encode(), signed, hashlib.sha256)
        headers["webhook-signature"] = f"v1,{base64.b64encode(digest).decode()}"
    with urlopen(Request(getattr(person, channel), body, headers), timeout=WITHIN_S):
        pass
