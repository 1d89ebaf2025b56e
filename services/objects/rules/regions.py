"""The region of a bucket. It is only reported: a bucket can be used with a signature for any region."""

import re

from services.objects.records import Bucket

SETTING = "region"
"""The name in the bucket's settings, which every release stores and backs up without interpreting them."""
UNCONSTRAINED = "us-east-1"
"""The region that S3 denotes by an empty location constraint."""
_is_name = re.compile(r"[A-Za-z0-9_-]{1,64}").fullmatch


def region_of(bucket: Bucket, default: str) -> str:
    """Returns the region in which a bucket was created, or `default` if its creator chose none."""
    return bucket.settings.get(SETTING, b"").decode() or default


def chosen_region(constraint: str, signing_region: str) -> str:
    """Returns the region that CreateBucket selects, or an empty string.

    Clients that have no region sign for us-east-1, so that signature selects nothing. Neither does a constraint that
    is not a region's name, such as Ceph's `ZONEGROUP:PLACEMENT`, which earlier releases accept.
    """
    if not constraint:
        return "" if signing_region == UNCONSTRAINED else signing_region
    if not _is_name(constraint):
        return ""
    return "eu-west-1" if constraint == "EU" else constraint
