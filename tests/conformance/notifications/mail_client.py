"""Sends mail with smtplib, and reads it through Mailpit's API."""

import json
import smtplib
import uuid
from urllib.parse import urlencode, urlsplit

import urllib3


def new_address():
    return f"{uuid.uuid4().hex}@example.test"


class MailClient:
    def __init__(self, variables, **pool_options):
        self.variables = variables
        self._pool = urllib3.PoolManager(retries=False, timeout=60, **pool_options)

    def smtp(self):
        url = urlsplit(self.variables["SMTP_URL"])
        return smtplib.SMTP(url.hostname, url.port, local_hostname="client", timeout=60)

    def send(self, raw, *recipients):
        """Sends a message, and returns its ID."""
        with self.smtp() as smtp:
            smtp.ehlo()
            smtp.mail("shop@example.test")
            for recipient in recipients or [new_address()]:
                smtp.rcpt(recipient)
            code, text = smtp.data(raw)
        assert code == 250, text
        return text.split()[-1].decode()

    def request(self, method, path, body=None, headers=None, **query):
        url = f"{self.variables['ORRERY_MAIL_URL']}{path}?{urlencode(query)}"
        body = json.dumps(body) if isinstance(body, dict) else body
        return self._pool.request(method, url, body=body, headers=headers)

    def get(self, path, **query):
        response = self.request("GET", f"/api/v1/{path}", **query)
        assert response.status == 200, response.data
        return response.json() if response.headers["content-type"] == "application/json" else response.data

    def search(self, query):
        return [each["ID"] for each in self.get("search", query=query)["messages"]]
