"""The elements of IAM's responses that are the same with and without a user store."""

from cluster.aws.sts import ACCOUNT_ID
from services.objects.times import format_iso_time
from services.objects.xml_documents import Content

UNKNOWN_CREATE_DATE = ("CreateDate", format_iso_time(0))
"""IAM's model requires this element, but users and the keys of the user store have no creation time."""


def user_elements(name: str, user_id: str) -> Content:
    """Returns the description of a user."""
    arn = f"arn:aws:iam::{ACCOUNT_ID}:{'root' if name == 'root' else f'user/{name}'}"
    return [("Path", "/"), ("UserName", name), ("UserId", user_id), ("Arn", arn), UNKNOWN_CREATE_DATE]
