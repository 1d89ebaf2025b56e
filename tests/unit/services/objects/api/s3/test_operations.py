import pytest

from services.objects.api.s3.operation import ResourceLevel
from services.objects.api.s3.operations import OPERATIONS, Router
from services.objects.errors import ErrorCode, S3Error


def test_subresource_selects_operation() -> None:
    router = Router()
    assert router.find("GET", ResourceLevel.BUCKET, {"location": ""}).name == "GetBucketLocation"
    assert router.find("DELETE", ResourceLevel.BUCKET, {"x-id": "DeleteBucket"}).name == "DeleteBucket"


@pytest.mark.parametrize(
    ("method", "query", "code"),
    [
        ("DELETE", {"metadataTable": ""}, ErrorCode.NOT_IMPLEMENTED),
        ("DELETE", {"new-in-2040": ""}, ErrorCode.NOT_IMPLEMENTED),
        ("PUT", {"acl": "", "new-in-2040": "7"}, ErrorCode.NOT_IMPLEMENTED),
        ("GET", {"abac": ""}, ErrorCode.NOT_IMPLEMENTED),
        ("DELETE", {"location": ""}, ErrorCode.METHOD_NOT_ALLOWED),
        ("PATCH", {}, ErrorCode.METHOD_NOT_ALLOWED),
    ],
)
def test_unknown_subresource_does_not_fall_back_to_other_operation(
    method: str, query: dict[str, str], code: ErrorCode
) -> None:
    with pytest.raises(S3Error) as caught:
        Router().find(method, ResourceLevel.BUCKET, query)
    assert caught.value.code == code


def test_extra_query_parameters_are_ignored() -> None:
    router = Router()
    assert router.find("GET", ResourceLevel.OBJECT, {"session": "1", "_": "2"}).name == "GetObject"
    signed = {"X-Amz-Signature": "", "x-id": "PutObject", "x-build": "7"}
    assert router.find("PUT", ResourceLevel.OBJECT, signed).name == "PutObject"
    assert (
        router.find("PUT", ResourceLevel.OBJECT, {"AWSAccessKeyId": "", "Signature": "", "Expires": ""}).name
        == "PutObject"
    )


def test_ambiguous_operations_are_rejected() -> None:
    with pytest.raises(ValueError, match="look the same"):
        Router([*OPERATIONS, OPERATIONS[0]])


def test_every_code_has_a_status() -> None:
    assert all(400 <= code.status < 600 for code in ErrorCode)
