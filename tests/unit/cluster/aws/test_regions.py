"""The region of a request, and the stored names of regional resources."""

from importlib import import_module

import pytest

from cluster.aws.regions import Regions, describe_other_regions, qualify, signing_region
from net.http import Headers, Request


@pytest.mark.parametrize(
    ("target", "credential", "region"),
    [
        ("/", "key/20260101/eu-west-1/sqs/aws4_request", "eu-west-1"),
        ("/", "a/b/20260101/localhost/dynamodb/aws4_request", "localhost"),
        ("/?X-Amz-Credential=key%2F20260101%2Feu-west-1%2Fsqs%2Faws4_request", "", "eu-west-1"),
        ("/", "key/20260101/a:b/sqs/aws4_request", ""),
        ("/", f"key/20260101/{'a' * 33}/sqs/aws4_request", ""),
        ("/", "", ""),
    ],
)
def test_the_region_is_that_of_the_signature_if_an_arn_can_hold_it(target, credential, region):
    headers = [("authorization", f"AWS4-HMAC-SHA256 Credential={credential}, Signature=0")] if credential else []
    assert signing_region(Request("POST", target, Headers(headers), b"", "1.1")) == region


STORED = {"both": "east", "west:both": "west", "first": "east", "west:second": "west", "native": ""}


@pytest.mark.parametrize(
    ("reference", "found", "placed", "shared"),
    [
        ("east:both", "both", "both", "both"),
        ("west:both", "west:both", "west:both", "west:both"),
        ("west:first", "west:first", "west:first", "first"),
        ("west:second", "west:second", "west:second", "west:second"),
        ("east:second", "east:second", "second", "second"),
        ("west:native", "native", "native", "native"),
        ("both", "both", "both", "both"),
    ],
)
def test_a_name_is_qualified_only_if_another_region_has_it(reference, found, placed, shared):
    assert Regions().find(reference, STORED.get) == found
    assert Regions().place(reference, STORED.get) == placed
    assert Regions(is_shared=True).place(reference, STORED.get) == shared


@pytest.mark.parametrize("region", ["", "east"])
def test_a_name_cannot_select_another_region(region):
    assert Regions().find(qualify(region, "west:both"), STORED.get) not in STORED


def test_an_error_names_the_regions_that_have_a_name():
    assert "exists in east, west, not in north" in describe_other_regions("north:both", STORED.get, STORED)
    assert "exists in west, not in east" in describe_other_regions("east:second", STORED.get, STORED)
    assert not describe_other_regions("east:missing", STORED.get, STORED)


@pytest.mark.parametrize("service", ["broker", "documents", "notifications", "scheduler"])
def test_a_grant_applies_to_the_plain_name_in_the_grpc_apis(service):
    request = dict.fromkeys(("queue", "table", "name", "topic"), "west:secret")
    permissions = import_module(f"services.{service}.permissions").PERMISSIONS
    regional = [each for method, each in permissions.items() if service != "broker" or method.startswith("Queues/")]
    assert {each.resource(request) for each in regional if each.resource} - {None} == {"secret"}


@pytest.mark.parametrize("reference", ["north:both", "north:first", "north:second"])
def test_an_error_advises_shared_regions_only_if_they_find_the_name(reference):
    is_advised = "aws.shared_regions" in describe_other_regions(reference, STORED.get, STORED)
    assert is_advised == (Regions(is_shared=True).find(reference, STORED.get) in STORED)
