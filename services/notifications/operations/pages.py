"""The console pages of the inbox and the SNS topics."""

import re
from pathlib import Path

from plugin.pages import ServicePages
from services.notifications.permissions import INBOX

PAGES = ServicePages(
    directory=Path(__file__).with_name("page"),
    titles={"mail": "Mail", "topics": "SNS"},
    api_paths=re.compile(
        r"/api/v1/(?:messages|search|message/[\w-]{1,100}(?:/headers|/raw|/part/[0-9.]{1,100})?)"
        r"|/view/[\w-]{1,100}\.html"
    ),
    added_query="&peek=true",  # Without it, a request marks the message as read.
    port="mail",
    closed_to_readers=("topics",),
    kind=INBOX,
)
