"""Waits for a message through the Mailpit API at ORRERY_MAIL_URL.

This module is also part of the package in clients/pytest, so it must run on Python 3.8.
"""

from __future__ import annotations

import json
import re
import ssl
import time
from collections.abc import Mapping
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from orrery.testing.command import ClusterError

POLL_INTERVAL_S = 0.05
MESSAGES_MAX = 1000
"""The number of the newest unread search results that are examined."""


def wait_for_mail(
    env: Mapping[str, str], to: str | None, subject: str | None, query: str, timeout_s: float
) -> dict[str, Any]:
    """Implements `Cluster.wait_for_mail` for a cluster with the variables `env`."""
    __tracebackhide__ = True
    if "ORRERY_MAIL_URL" not in env:
        raise ClusterError("the cluster has no inbox; add `mail` to its services")
    context = None
    if "ORRERY_CA_FILE" in env:
        context = ssl.create_default_context(cafile=env["ORRERY_CA_FILE"])
        context.load_cert_chain(env["ORRERY_CERTIFICATE_FILE"], env["ORRERY_KEY_FILE"])
    opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
    headers = {"Authorization": f"Bearer {env['ORRERY_TOKEN']}"} if "ORRERY_TOKEN" in env else {}
    deadline_s = time.monotonic() + timeout_s

    def get(path: str) -> Any:
        request = Request(f"{env['ORRERY_MAIL_URL']}/api/v1/{path}", headers=headers)  # noqa: S310 - the cluster's URL
        with opener.open(request, timeout=max(deadline_s - time.monotonic(), 1.0)) as response:
            return json.load(response)

    def search(terms: str, limit: int) -> Any:
        return get("search?" + urlencode({"query": f"is:unread {terms}", "limit": limit}))

    address = _searchable_prefix(to)
    words = _searchable_prefix(subject)
    while True:
        try:
            candidates = search(f'addressed:"{address}" subject:"{words}" {query}', MESSAGES_MAX)["messages"]
            for summary in reversed(candidates):
                has_recipient = to is None or to.lower() in _recipients(summary)
                if has_recipient and (subject or "") in summary["Subject"]:
                    return dict(get(f"message/{summary['ID']}"))
            unread = search(query, limit=5)
            newest = "".join(f"\n  {other['Subject']!r} to {_recipients(other)}" for other in unread["messages"])
            detail = f"other unread messages: {unread['messages_count']}{newest}"
        except (OSError, HTTPException) as error:
            if isinstance(error, HTTPError) and error.code in (400, 401, 403):
                raise ClusterError(f"the inbox rejected the search: {error.read().decode().strip()}") from None
            detail = f"the last request failed: {error}"
        if time.monotonic() >= deadline_s:
            raise ClusterError(f"no unread mail matched {to=}, {subject=}, {query=} within {timeout_s:g} s; {detail}")
        time.sleep(POLL_INTERVAL_S)


def _searchable_prefix(value: str | None) -> str:
    """Returns the start of a value that needs no escaping or Unicode case folding in a search."""
    start = (value or "")[:200]
    return re.split(r"[^ !#-~]", start)[0]  # Splits at a quotation mark, or at anything but printable ASCII.


def _recipients(summary: Mapping[str, Any]) -> list[str]:
    addresses = []
    for field in ("To", "Cc", "Bcc"):
        recipients = summary[field] or ()
        addresses += [recipient["Address"].lower() for recipient in recipients]
    return addresses
