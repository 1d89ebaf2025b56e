"""Tests the bucket configurations that are only stored."""

import pytest

from services.objects.api.s3 import stored_only

WEBSITE = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
TRANSITION = (
    b"<LifecycleConfiguration><Rule><ID>r</ID><Filter/><Status>Enabled</Status>"
    b"<Transition><Days>0</Days><StorageClass>GLACIER</StorageClass></Transition></Rule></LifecycleConfiguration>"
)
MINIMUM_SIZE = "x-amz-transition-default-minimum-object-size"


def metrics(name: str) -> bytes:
    return f"<MetricsConfiguration><Id>{name}</Id></MetricsConfiguration>".encode()


@pytest.mark.parametrize(
    ("subresource", "root", "valid", "invalid"),
    [
        (
            "logging",
            "BucketLoggingStatus",
            "<LoggingEnabled><TargetBucket>b</TargetBucket></LoggingEnabled>",
            "<LoggingEnabled><TargetPrefix>b</TargetPrefix></LoggingEnabled>",
        ),
        ("accelerate", "AccelerateConfiguration", "<Status>Enabled</Status>", "<Status>On</Status>"),
        ("requestPayment", "RequestPaymentConfiguration", "<Payer>Requester</Payer>", ""),
        ("website", "WebsiteConfiguration", WEBSITE, f"{WEBSITE}<Index>a</Index>"),
        ("metrics&id=a", "MetricsConfiguration", "<Id>a</Id>", "<Id>b</Id>"),
    ],
)
async def test_a_valid_document_is_returned(s3, ann, subresource, root, valid, invalid):
    target = f"/bkt?{subresource}"
    document = f"<{root}>{valid}</{root}>".encode()
    assert (await s3("PUT", target, document)).status in (200, 204)
    assert (await s3("PUT", target, f"<{root}>{invalid}</{root}>".encode())).code == "MalformedXML"
    assert (await s3("PUT", target, document + b" " * 40_000)).code == "EntityTooLarge"
    assert (await s3("GET", target)).body == document
    assert [(await ann("GET", target)).status, (await ann("PUT", target, document)).status] == [403, 403]


async def test_named_configurations_are_listed_limited_and_deleted(s3, monkeypatch):
    monkeypatch.setattr(stored_only, "CONFIGURATIONS_MAX", 2)
    for name in "bab":
        assert (await s3("PUT", f"/bkt?id={name}&metrics", metrics(name))).status == 204
    assert (await s3("PUT", "/bkt?metrics&id=c", metrics("c"))).code == "TooManyConfigurations"
    assert (await s3("PUT", "/bkt?metrics&id=a%2Fb", metrics("a/b"))).code == "InvalidArgument"
    listed = (await s3("GET", "/bkt?metrics")).xml("ListMetricsConfigurationsResult")
    assert [each.child_text("Id") for each in listed.find_all("MetricsConfiguration")] == ["a", "b"]
    assert (await s3("GET", "/bkt?inventory&id=a")).code == "NoSuchConfiguration"
    assert (await s3("DELETE", "/bkt?metrics&id=a")).status == 204
    assert (await s3("DELETE", "/bkt?metrics&id=a")).code == "NoSuchConfiguration"


async def test_named_configurations_have_a_total_size_limit(s3):
    replies = [await s3("PUT", f"/bkt?metrics&id={name}", metrics(name).ljust(32 << 10)) for name in "abcdae"]
    assert [reply.status for reply in replies] == [204] * 5 + [400]


async def test_transitions_are_stored_and_expire_nothing(s3):
    for headers in ({MINIMUM_SIZE: "varies_by_storage_class"}, {}):
        assert (await s3("PUT", "/bkt?lifecycle", TRANSITION, **headers)).status == 200
        stored = await s3("GET", "/bkt?lifecycle")
        assert b"<StorageClass>GLACIER</StorageClass>" in stored.body
        assert stored.headers[MINIMUM_SIZE] == headers.get(MINIMUM_SIZE, "all_storage_classes_128K")
    assert (await s3("PUT", "/bkt?lifecycle", TRANSITION, **{MINIMUM_SIZE: "1"})).code == "InvalidRequest"
    assert "x-amz-expiration" not in (await s3("PUT", "/bkt/a", b"a")).headers


async def test_a_copy_has_its_own_bucket_key_option(s3):
    name = "x-amz-server-side-encryption-bucket-key-enabled"
    await s3("PUT", "/bkt/a", b"a", x_amz_server_side_encryption="aws:kms", **{name: "true"})
    await s3("PUT", "/bkt/b", x_amz_copy_source="bkt/a")
    assert [(await s3("HEAD", f"/bkt/{key}")).headers.get(name) for key in "ab"] == ["true", None]
