"""The inbox, the SMTP server, and the Mailpit API."""
