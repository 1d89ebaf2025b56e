"""The SES operations that common clients send in place of others."""

from plugin.alternatives import Alternative

ALTERNATIVES = (Alternative("ses", "SendEmail", "SendRawEmail", "django-ses", "Send*Email"),)
