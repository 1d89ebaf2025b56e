"""Endpoints and credentials come from the same places as in the AWS CLI, except for metadata services."""

import json
import shlex
import sys

import pytest

from net.http import Response, parse_url
from net.s3.client.bucket import open_bucket
from net.s3.client.config import StoreConfig, config_from_shell
from net.s3.client.errors import StoreConfigError, StoreError
from net.security.tls import TlsFiles, TlsNet, TlsSection
from orrery.supervision.certificates import CertificateAuthority
from runtime.real import EventLoopNet
from tests.unit.net.s3.client.stores import KEY, isolated_aws, scripted_store

__all__ = ["isolated_aws"]


async def put(config=None):
    with open_bucket(config or config_from_shell(), "bkt", jobs=1) as bucket:
        await bucket.put("k", b"data", {})


async def test_the_endpoint_keeps_its_path_and_the_most_specific_one_wins(monkeypatch, tmp_path):
    with pytest.raises(StoreConfigError, match="no S3 endpoint is configured"):
        config_from_shell()
    async with scripted_store(Response(200)) as store:
        profile = f"[default]\nendpoint_url = {store.url}/profile\n"
        (tmp_path / "aws-config").write_text(profile)
        await put()
        services = f"services = own\n[services own]\ns3 =\n  endpoint_url = {store.url}/service\n"
        (tmp_path / "aws-config").write_text(profile + services)
        await put()
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"{store.url}/storage/s3/")
        await put()
        monkeypatch.setenv("AWS_ENDPOINT_URL_S3", store.url)
        await put()
    assert [each.path for each in store.requests] == ["/profile/bkt/k", "/service/bkt/k", "/storage/s3/bkt/k", "/bkt/k"]


async def test_credentials_come_from_files_processes_and_variables(monkeypatch, tmp_path):
    (tmp_path / "aws-credentials").write_text("[default]\naws_access_key_id = file\naws_secret_access_key = s\n")
    (tmp_path / "key.py").write_text(
        f"print({json.dumps({'Version': 1, 'AccessKeyId': 'process', 'SecretAccessKey': 's'})!r})"
    )
    command = shlex.join([sys.executable, f"{tmp_path}/key.py"])
    (tmp_path / "aws-config").write_text(f"[profile other]\nregion = eu-west-1\ncredential_process = {command}\n")
    async with scripted_store(Response(200)) as store:
        monkeypatch.setenv("AWS_ENDPOINT_URL", store.url)
        await put()
        monkeypatch.setenv("AWS_PROFILE", "other")
        await put()
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "variable")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "s")
        await put()
        monkeypatch.setenv("AWS_PROFILE", "missing")
        with pytest.raises(StoreConfigError, match="missing"):
            await put()
        await put(StoreConfig(parse_url(store.url), KEY))
        monkeypatch.delenv("AWS_PROFILE")
        await put(StoreConfig(parse_url(store.url)))
    *signed, anonymous = [each.headers.get("authorization") for each in store.requests]
    scopes = [each.partition("Credential=")[2].split("/") for each in signed]
    assert [(scope[0], scope[2]) for scope in scopes] == [
        ("file", "us-east-1"),
        ("process", "eu-west-1"),
        ("variable", "eu-west-1"),
        ("id", "us-east-1"),
    ]
    assert anonymous is None


async def test_no_configuration_contacts_a_metadata_service(monkeypatch, tmp_path):
    """The variables direct botocore to a local stand-in, so even a failure of this test stays on loopback."""
    async with scripted_store(Response(404)) as metadata, scripted_store(Response(200)) as store:
        monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata.url)
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", metadata.url)
        monkeypatch.setenv("AWS_ENDPOINT_URL", store.url)
        monkeypatch.setenv("AWS_DEFAULTS_MODE", "auto")
        monkeypatch.delenv("AWS_EC2_METADATA_DISABLED")
        await put()
        await put(StoreConfig(parse_url(store.url)))
        (tmp_path / "aws-config").write_text(
            "[default]\nrole_arn = arn:aws:iam::1:role/r\ncredential_source = Ec2InstanceMetadata\n"
        )
        with pytest.raises(StoreConfigError, match="role_arn, which is not supported"):
            await put()
    assert (len(store.requests), metadata.requests) == (2, [])


async def test_the_ca_bundle_is_trusted_and_other_certificates_are_not(monkeypatch, tmp_path):
    authority = CertificateAuthority(tmp_path)
    issued = authority.issue("store", ("127.0.0.1",))
    files = TlsFiles(TlsSection(str(issued.certificate), str(issued.key), str(authority.certificate)))
    async with scripted_store(Response(200), net=TlsNet(EventLoopNet(), files, certificates_required=False)) as store:
        monkeypatch.setenv("AWS_ENDPOINT_URL", store.url)
        with pytest.raises(StoreError, match="CERTIFICATE_VERIFY_FAILED"):
            await put()
        monkeypatch.setenv("AWS_CA_BUNDLE", str(authority.certificate))
        await put()
    assert [request.body for request in store.requests] == [b"data"]


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"AWS_ENDPOINT_URL_S3": "store:9000"}, "AWS_ENDPOINT_URL_S3 is not a valid endpoint"),
        ({"AWS_ACCESS_KEY_ID": "id"}, "must be set together"),
        ({"AWS_REGION": "not a region"}, "invalid AWS configuration"),
        ({"AWS_CA_BUNDLE": "/missing.pem"}, "cannot read the CA bundle"),
    ],
)
async def test_an_invalid_configuration_is_rejected(monkeypatch, variables, message):
    async with scripted_store(Response(200)) as store:
        for name, value in {"AWS_ENDPOINT_URL": store.url.replace("http", "https"), **variables}.items():
            monkeypatch.setenv(name, value)
        with pytest.raises(StoreConfigError, match=message):
            await put()
