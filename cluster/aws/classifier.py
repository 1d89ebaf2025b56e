"""Finds the AWS API and the protocol of a request, for the AWS ports and the gateway. It verifies nothing.

An API is identified by the service name in its signatures, such as `sqs`.

The first of these decides: the service name in a signature or a presigned URL, X-Amz-Target, a form or an Action at a
queue's path, a Version or an Action at `/`, and LocalStack's host names. Any other request is for the port's own API.
An unsigned REST call to a missing API therefore looks like an anonymous S3 request.
"""

import re
from collections.abc import Callable
from typing import TypeAlias

from cluster.aws.apis import OWNERS, S3, STS
from cluster.aws.protocols import AwsProtocol
from cluster.service.web_guard import LOCALSTACK_DOMAIN

HeaderLookup: TypeAlias = Callable[[str], str | None]
"""Returns the value of the header with a lower-case name."""

UNKNOWN_QUERY_API = "?"
"""The result for a request in the Query protocol whose body is needed, or does not identify the API either."""

_TARGET_PREFIXES = {"AmazonSQS": "sqs", "DynamoDB_20120810": "dynamodb", "DynamoDBStreams_20120810": "dynamodb"}
_QUERY_VERSIONS = {
    "2012-11-05": "sqs",
    "2011-06-15": STS,
    "2010-05-08": "iam",
    "2010-03-31": "sns",
    "2010-12-01": "ses",
    "2016-11-15": "ec2",
}
_QUERY_ACTIONS = (
    (re.compile(r"Queue|Message").search, "sqs"),
    (re.compile(r"Topic|Publish|[Ss]ubscri").search, "sns"),
    (re.compile(r"Email|SendQuota|VerifyDomain|IdentityVerification|ListIdentities").search, "ses"),
    (re.compile(r"GetCallerIdentity|GetSessionToken|AssumeRole").match, STS),
)
"""The APIs of requests without a `Version`, such as those typed for curl."""
_SCOPE_ALIASES = {"s3express": S3, "s3-object-lambda": S3, "email": "ses"}
_REST_XML_APIS = ("cloudfront", "route53")
"""The REST-XML APIs other than S3. Their errors have the format of the Query protocol."""

_NAME = r"[A-Za-z0-9._-]{1,64}"
_find_header_scope = re.compile(rf"/({_NAME})/aws4_request").search
_find_query_scope = re.compile(rf"(?:/|%2[Ff])({_NAME})(?:/|%2[Ff])aws4_request").search
_find_credential = re.compile(r"[?&]X-Amz-Credential=([^&]{1,512})").search
_find_version_2_key = re.compile(r"[?&]AWSAccessKeyId=").search
_find_action = re.compile(r"&Action=([A-Za-z0-9]{1,64})&").search
_find_sqs_action = re.compile(r"&Action=[A-Za-z]{0,32}(?:Queue|Message|Permission)").search
_find_version = re.compile(r"&Version=([0-9-]{10})&").search
_match_name = re.compile(_NAME).match
_match_rpc_path = re.compile(rf"/service/({_NAME})/operation/").match
_is_query_path = re.compile(r"/|/(?:queue|(?:queue/[A-Za-z0-9-]{1,32}/)?[0-9]{12})/[A-Za-z0-9_.-]{1,85}/?").fullmatch
"""Matches the root and the paths of queue URLs: LocalStack's two forms, and ElasticMQ's `/queue/NAME`."""
_is_sns_certificate = re.compile(r"/SimpleNotificationService-[0-9a-f]{32}\.pem").fullmatch
_match_localstack_host = re.compile(
    r"(?:([a-z0-9.-]{1,63})\.)?(s3|sqs|queue)\.(?:[a-z0-9-]{1,32}\.)?localhost\.localstack\.cloud\.?(?::[0-9]{1,5})?"
).fullmatch


def find_api(method: str, target: str, header: HeaderLookup, body: bytes = b"") -> str:
    """Returns the API that a request names, UNKNOWN_QUERY_API, or an empty string, as for an unsigned S3 request.

    The signature decides, unless it has a foreign service name and the operation belongs to one of Orrery's APIs.
    """
    authorization = header("authorization") or ""
    scope = _find_scope(authorization, target)
    if scope in OWNERS:
        return scope
    operation_api = find_api_of_operation(method, target, header, body)
    if scope:
        return operation_api if operation_api in OWNERS else scope
    if operation_api not in ("", UNKNOWN_QUERY_API):
        return operation_api
    host = (header("host") or "").lower()
    if match := _match_localstack_host(host):
        _bucket, host_api = match.groups()
        return S3 if host_api == S3 else "sqs"
    if operation_api:
        return operation_api
    return S3 if _has_version_2_signature(authorization, target) else ""


def signed_api(authorization: str, target: str) -> str:
    """Returns the API in the signature of a header or a presigned URL, or an empty string for an unsigned request.

    Signature Version 2 has no service name, and only S3 accepts it.
    """
    if scope := _find_scope(authorization, target):
        return scope
    return S3 if _has_version_2_signature(authorization, target) else ""


def find_protocol(api: str, method: str, target: str, header: HeaderLookup) -> AwsProtocol:
    """Returns the protocol in which the client of `api` expects an error."""
    if header("smithy-protocol") == "rpc-v2-cbor":
        return AwsProtocol.RPC_V2_CBOR
    if header("x-amz-target"):
        content_type = header("content-type") or ""
        return AwsProtocol.CBOR if "cbor" in content_type else AwsProtocol.JSON
    if api == "ec2":
        return AwsProtocol.EC2_QUERY
    if api == S3:
        return AwsProtocol.REST_XML
    if api in _REST_XML_APIS or is_query_request(method, target, header):
        return AwsProtocol.QUERY
    return AwsProtocol.REST_JSON


def is_query_request(method: str, target: str, header: HeaderLookup) -> bool:
    """Returns whether a request has the form of the Query protocol, which no S3 request has."""
    path, _, query = target.partition("?")
    if query:
        # The content type does not count here: curl sends that of a form by default, also with S3's `POST /?delete`
        # and `POST /BUCKET/KEY?uploads`.
        has_action = _find_action(f"&{query}&") is not None
    elif method == "POST":
        content_type = header("content-type") or ""
        has_action = content_type.startswith("application/x-www-form-urlencoded")
    else:
        has_action = False
    return has_action and _is_query_path(path) is not None


def is_localstack_host(host: str) -> bool:
    """Returns whether a lower-case host is in LocalStack's domain, all of whose names resolve to 127.0.0.1."""
    return f".{host}".endswith(f".{LOCALSTACK_DOMAIN}")


def is_localstack_inbox_route(target: str) -> bool:
    """Returns whether a target is one of LocalStack's routes for the mail and the SMS messages that were sent."""
    path, _, _ = target.partition("?")
    return path.removesuffix("/") in ("/_aws/ses", "/_aws/sns/sms-messages")


def localstack_bucket(host: str) -> str:
    """Returns the bucket in a lower-case host of the form BUCKET.s3.localhost.localstack.cloud, or an empty string."""
    match = _match_localstack_host(host)
    if match is None:
        return ""
    bucket, api = match.groups(default="")
    return bucket if api == S3 else ""


def _find_scope(authorization: str, target: str) -> str:
    """Returns the API in the credential scope of a Version 4 signature, or an empty string."""
    scope = None
    if authorization.startswith("AWS4-"):
        scope = _find_header_scope(authorization)
    elif "X-Amz-Credential=" in target:
        credential = _find_credential(target)
        if credential:
            scope = _find_query_scope(credential[1])
    if scope is None:
        return ""
    return _SCOPE_ALIASES.get(scope[1], scope[1])


def _has_version_2_signature(authorization: str, target: str) -> bool:
    return authorization.startswith("AWS ") or _find_version_2_key(target) is not None


def find_api_of_operation(method: str, target: str, header: HeaderLookup, body: bytes) -> str:
    """Returns the API of the operation in a request. The name of a foreign API may differ from that in signatures."""
    target_prefix, _, _ = (header("x-amz-target") or "").rpartition(".")
    if prefix := _match_name(target_prefix):
        return _TARGET_PREFIXES.get(prefix[0], prefix[0])
    if header("smithy-protocol"):
        service = _match_rpc_path(target)
        if service:
            return service[1]
    if not is_query_request(method, target, header):
        return "sns" if _is_sns_certificate(target) else ""
    path, _, query = target.partition("?")
    if path != "/":
        # A bucket's name can be an account number or `queue`, and a link to an object can have any parameters.
        return "sqs" if not query or _find_sqs_action(f"&{query}") else UNKNOWN_QUERY_API
    parameters = f"&{query}&{body.decode('latin-1')}&"
    if version := _find_version(parameters):
        return _QUERY_VERSIONS.get(version[1], UNKNOWN_QUERY_API)
    if action := _find_action(parameters):
        for matches, api in _QUERY_ACTIONS:
            if matches(action[1]):
                return api
    return UNKNOWN_QUERY_API
