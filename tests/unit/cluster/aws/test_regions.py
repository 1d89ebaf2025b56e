"""The region of a request."""

import pytest

from cluster.aws.regions import signing_region
from net.http import Headers, Request


@pytest.mark.parametrize(
    ("target", "credential", "region"),
    [
        ("/", "key/20260101/eu-west-1/sqs/aws4_request", "eu-west-1"),
        ("/", "a/b/20260101/localhost/dynamodb/aws4_request", "localhost"),
        ("/?X-Amz-Credential=key%2F20260101%2Feu-west-1%2Fsqs%2Faws4_request", "", "eu-west-1"),
        ("/", "key/20260101/a:b/sqs/aws4_request", "us-east-1"),
        ("/", f"key/20260101/{'a' * 33}/sqs/aws4_request", "us-east-1"),
        ("/", "", "us-east-1"),
    ],
)
def test_the_region_is_that_of_the_signature_if_an_arn_can_hold_it(target, credential, region):
    headers = [("authorization", f"AWS4-HMAC-SHA256 Credential={credential}, Signature=0")] if credential else []
    assert signing_region(Request("POST", target, Headers(headers), b"", "1.1")) == region
