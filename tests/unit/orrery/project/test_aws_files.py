"""The user's AWS profiles and variables, as the commands and tests of a temporary cluster see them."""

import os

import botocore.session
import pytest

from orrery.project.aws_files import aws_isolation
from plugin.client_variables import without_redirections

CLUSTER = {"AWS_ACCESS_KEY_ID": "cluster", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_ENDPOINT_URL": "http://127.0.0.1:1"}
CONFIG = """
[default]
max_attempts = 2
[profile work]
region = eu-west-1
retry_mode = standard
max_attempts = 7
endpoint_url = http://127.0.0.1:2
ignore_configured_endpoint_urls = true
services = other
role_arn = arn:aws:iam::111111111111:role/real
source_profile = keys
credential_process = false
sso_session = company
s3 =
  addressing_style = path
  use_accelerate_endpoint = true
[services other]
s3 =
  endpoint_url = http://127.0.0.1:2
[sso-session company]
sso_start_url = http://127.0.0.1:2
"""
CREDENTIALS = "[keys]\naws_access_key_id = real\naws_secret_access_key = real\naws_session_token = real\nregion = a-b-1"


@pytest.fixture
def home(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/config").write_text(CONFIG)
    (tmp_path / ".aws/credentials").write_text(CREDENTIALS)
    return tmp_path


def test_a_profile_keeps_its_settings_and_reaches_the_cluster_with_its_keys(home, monkeypatch):
    for name, value in (aws_isolation(home, CLUSTER) | CLUSTER).items():
        monkeypatch.setenv(name, value)
    copies = (home / "aws-config").read_text() + (home / "aws-credentials").read_text()
    assert [word for word in ("real", "127.0.0.1", "sso", "process", "endpoint") if word in copies] == []
    sessions = [botocore.session.Session(profile=name) for name in ("work", "keys", None)]
    assert {session.get_credentials().access_key for session in sessions} == {"cluster"}
    work, keys, default = (session.create_client("s3").meta for session in sessions)
    assert {work.endpoint_url, keys.endpoint_url, default.endpoint_url} == {CLUSTER["AWS_ENDPOINT_URL"]}
    assert (work.region_name, keys.region_name) == ("eu-west-1", "a-b-1")
    assert work.config.retries == {"mode": "standard", "total_max_attempts": 7}
    assert work.config.s3 == {"addressing_style": "path"}
    assert default.config.retries["total_max_attempts"] == 2


def test_there_are_no_profiles_without_an_aws_api(home):
    aws_isolation(home, {})
    assert (home / "aws-config").read_text() == (home / "aws-credentials").read_text() == ""


@pytest.mark.parametrize("content", [b"region = no section", b"[default]\nno value\n", b"\xff"])
def test_an_invalid_file_does_not_stop_the_cluster(home, content):
    (home / ".aws/config").write_bytes(content)
    assert aws_isolation(home, CLUSTER)["AWS_CONFIG_FILE"] == str(home / "aws-config")


def test_variables_that_select_no_server_and_no_credentials_are_kept():
    kept = dict.fromkeys(("AWS_ACCOUNT_ID", "AWS_ROLE_ARN", "AWS_CONTAINER_NAME"), "a")
    removed = dict.fromkeys(("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_FULL_URI"), "a")
    assert without_redirections(kept | removed) == kept
