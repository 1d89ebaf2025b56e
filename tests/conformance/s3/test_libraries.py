"""boto3, obstore, SlateDB and Arrow work unmodified with Orrery's S3 API.

Method: sessions run in the third-party client environment, and each of their checks is a test here.
"""

import re
from pathlib import Path

import pytest

from tests.conformance.clients import python_session, run_session
from tests.conformance.s3.conftest import Variables

SESSION_S_MAX = 200.0

pytestmark = pytest.mark.timeout(SESSION_S_MAX + 60)


def checks(session: str) -> list[str]:
    return re.findall(r"^def check_(\w+)", Path(__file__).with_name(f"{session}_session.py").read_text(), re.MULTILINE)


def run_s3_session(session: str, variables: Variables) -> dict[str, str]:
    command = python_session(f"tests.conformance.s3.{session}_session")
    return run_session(command, within_s=SESSION_S_MAX, variables=variables)


@pytest.fixture(scope="module")
def boto3(objects: Variables) -> dict[str, str]:
    return run_s3_session("boto3", objects)


@pytest.fixture(scope="module")
def boto3_with_tls(secure_objects: Variables) -> dict[str, str]:
    return run_s3_session("boto3", secure_objects)


@pytest.fixture(scope="module")
def libraries(objects: Variables) -> dict[str, str]:
    return run_s3_session("libraries", objects)


@pytest.mark.parametrize("check", checks("boto3"))
def test_boto3(check: str, boto3: dict[str, str]) -> None:
    assert boto3[check] == "ok"


@pytest.mark.rotating("boto3 with TLS")
@pytest.mark.parametrize("check", checks("boto3"))
def test_boto3_with_tls(check: str, boto3_with_tls: dict[str, str]) -> None:
    """With TLS, boto3 sends chunked bodies with a trailing checksum."""
    assert boto3_with_tls[check] == "ok"


@pytest.mark.parametrize("check", checks("libraries"))
def test_libraries(check: str, libraries: dict[str, str]) -> None:
    assert libraries[check] == "ok"
