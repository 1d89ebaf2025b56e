"""PostObject: uploads from HTML forms."""

from functools import partial
from urllib.parse import quote, urlencode

from cluster.aws.sigv4 import parse_credential
from net.s3.signature import ALGORITHM, sign, signatures_equal, signing_key
from services.objects.access.request import PROXY_HEADERS, form_signature_context
from services.objects.access.root import ROOT
from services.objects.api.s3 import signature_v2
from services.objects.api.s3.address import check_key_size
from services.objects.api.s3.authentication import SESSION_TOKEN, find_access_key
from services.objects.api.s3.chunks import BodySource
from services.objects.api.s3.form import MultipartForm
from services.objects.api.s3.object_headers import headers_for_write_response
from services.objects.api.s3.operation import XML, ResourceLevel, S3Operation, S3Request, S3Response
from services.objects.api.s3.payload import Payload
from services.objects.api.s3.request_headers import check_headers
from services.objects.api.s3.writing import put_version
from services.objects.errors import ErrorCode, S3Error
from services.objects.records import User
from services.objects.rules.post_policy import PostPolicy
from services.objects.rules.tagging import parse_tagging
from services.objects.xml_documents import escape_text

_URL_SAFE_CHARACTERS = ":/?#[]@!$&'()*+,;=%~"
_STORED_FIELDS = frozenset({"cache-control", "content-disposition", "content-encoding", "content-type", "expires"})
_CLIENT_HEADERS = ("authorization", "host", "origin", "referer", "user-agent", *PROXY_HEADERS)
"""The HTTP headers that describe the client. The form's fields replace all others."""


class _FormFile(BodySource):
    """The file in a POST upload form, checked against the POST policy's size limits."""

    length: int | None = None

    def __init__(self, form: MultipartForm, policy: PostPolicy | None) -> None:
        self._form = form
        self._policy = policy
        self._size = 0

    async def read_into(self, buffer: memoryview) -> int:
        size = await self._form.read_into(buffer)
        self._size += size
        if self._policy is not None:
            has_ended = size < len(buffer)
            if has_ended or self._size > self._policy.size_max:
                self._policy.check_size(self._size)
        return size


async def _decode_form(call: S3Request) -> tuple[dict[str, str], _FormFile]:
    """Reads and authenticates the fields of a form, and returns them with the unread file. Raises S3Error."""
    form = MultipartForm(call.http.stream.read, call.headers.get("content-type", ""))
    fields = await form.read_fields()
    if not fields.get("key"):
        message = "Bucket POST must contain a field named 'key', before the file."
        raise S3Error(ErrorCode.INVALID_ARGUMENT, message, ArgumentName="key", ArgumentValue="")
    # The size is checked before the substitution, which could create a very large key.
    template = fields["key"]
    growth_per_placeholder = len(form.file_name.encode()) - len("${filename}")
    check_key_size(len(template.encode()) + template.count("${filename}") * growth_per_placeholder)
    call.key = template.replace("${filename}", form.file_name)
    fields["key"] = call.key
    call.record_keys([call.key])
    policy = None
    if "policy" in fields:
        call.set_requester(await _authenticate_form(call, fields))
        real_now_ms = int(call.store.clock.wall_s() * 1000)
        call.context = form_signature_context(fields, real_now_ms)
        policy = PostPolicy(fields["policy"])
        policy.check(fields, call.bucket, real_now_ms)
    client_headers = {name: call.headers[name] for name in _CLIENT_HEADERS if name in call.headers}
    call.headers = {"host": ""} | _headers_from_fields(fields) | client_headers
    return fields, _FormFile(form, policy)


async def _authorize_form(call: S3Request) -> None:
    await call.authorize("s3:PutObject", call.bucket, call.key)


async def _post_object(call: S3Request) -> S3Response:
    fields, file = call.decoded
    version = await put_version(call, Payload(file, call.headers, None), "Post")
    return _post_response(call, fields, headers_for_write_response(version))


async def _authenticate_form(call: S3Request, fields: dict[str, str]) -> User:
    """Verifies the policy's signature (Version 4 or Version 2) and returns the signer. Raises S3Error."""
    store = call.store
    root = call.store.root_access
    is_signed = "x-amz-signature" in fields or "signature" in fields
    if root is not None and root.accepts_any_credentials and is_signed:
        return ROOT
    find_key = partial(find_access_key, store.metadata, store.shared_users, fields.get(SESSION_TOKEN, ""), root=root)
    if "x-amz-signature" in fields:
        credential = parse_credential(fields.get("x-amz-credential", ""))
        if credential is None or fields.get("x-amz-algorithm") != ALGORITHM:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, "The form's signature is missing its credential or algorithm.")
        key_id, scope = credential
        access_key, user = await find_key(key_id)
        expected = sign(signing_key(access_key.secret, scope), fields["policy"])
        given = fields["x-amz-signature"]
    else:
        if "signature" not in fields or "awsaccesskeyid" not in fields:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, "Bucket POST must contain a field named 'Signature'.")
        access_key, user = await find_key(fields["awsaccesskeyid"])
        expected = signature_v2.sign(access_key.secret, fields["policy"])
        given = fields["signature"]
    if not signatures_equal(expected, given):
        raise S3Error(ErrorCode.SIGNATURE_DOES_NOT_MATCH, AWSAccessKeyId=access_key.id)
    call.key_id = access_key.id
    call.form_session_token = fields.get(SESSION_TOKEN, "")
    return user


def _headers_from_fields(fields: dict[str, str]) -> dict[str, str]:
    """Converts form fields to the equivalent PutObject headers. Raises S3Error (NotImplemented)."""
    headers = {
        name: value.encode().decode("latin-1")
        for name, value in fields.items()
        if name in _STORED_FIELDS or name.startswith("x-amz-")
    }
    check_headers(headers)
    if "acl" in fields:
        headers["x-amz-acl"] = fields["acl"]
    if "tagging" in fields:
        headers["x-amz-tagging"] = urlencode(parse_tagging(fields["tagging"].encode()))
    return headers


def _post_response(call: S3Request, fields: dict[str, str], written: dict[str, str]) -> S3Response:
    etag = written["etag"]
    location = f"{call.store.scheme}://{call.headers['host']}{call.path.rstrip('/')}/{quote(call.key)}"
    redirect = fields.get("success_action_redirect") or fields.get("redirect", "")
    if redirect.startswith(("http://", "https://")):
        separator = "&" if "?" in redirect else "?"
        parameters = urlencode({"bucket": call.bucket, "key": call.key, "etag": etag}, quote_via=quote)
        redirect_url = quote(redirect, safe=_URL_SAFE_CHARACTERS) + separator + parameters
        return S3Response(303, {"location": redirect_url, "etag": etag})
    headers = {"location": location, **written}
    status = fields.get("success_action_status")
    if status == "201":
        elements = {"Location": location, "Bucket": call.bucket, "Key": call.key, "ETag": etag}
        inner = "".join(f"<{name}>{escape_text(value)}</{name}>" for name, value in elements.items())
        # Like errors, this document has no namespace.
        document = f'<?xml version="1.0" encoding="UTF-8"?>\n<PostResponse>{inner}</PostResponse>'.encode()
        return S3Response(201, {"content-type": XML, **headers}, document)
    return S3Response(200 if status == "200" else 204, headers)


OPERATIONS = (
    S3Operation(
        "PostObject", "POST", ResourceLevel.BUCKET, "", _post_object, decode=_decode_form, authorize=_authorize_form
    ),
)
