"""Sends one message to SMTP_URL with Django. The argument is the recipient."""

import json
import os
import sys
from urllib.parse import urlsplit

from django.conf import settings
from django.core.mail import EmailMultiAlternatives

url = urlsplit(os.environ["SMTP_URL"])
settings.configure(
    EMAIL_HOST=url.hostname,
    EMAIL_PORT=url.port,
    EMAIL_HOST_USER=url.username or "",
    EMAIL_HOST_PASSWORD=url.password or "",
    EMAIL_USE_TLS="EMAIL_USE_TLS" in os.environ,
)
message = EmailMultiAlternatives(
    "Grüße aus Köln", "Danke schön\n.\n..end", "Zoë <shop@example.test>", [sys.argv[1]], bcc=["audit@example.test"]
)
message.attach_alternative("<p>Danke <b>schön</b></p>", "text/html")
message.attach("Übersicht.bin", bytes(range(256)))
message.send()
print(json.dumps({"send": "ok"}))
