"""Root's sessions in a cluster without users."""

import random
from types import SimpleNamespace
from typing import Any

import pytest

from cluster.aws.protocols import AwsError
from cluster.aws.root_access import RootAccess
from cluster.aws.sts import root_sts_result


def root_access(secret: str = "secret", now_s: int = 1000, *, accepts_any: bool = False) -> RootAccess:
    clock: Any = SimpleNamespace(wall_s=lambda: now_s)
    return RootAccess(secret, clock, accepts_any_credentials=accepts_any)


def test_a_session_ends_with_its_expiry_the_secret_and_the_mode() -> None:
    issued = root_access().issue_session("ci", "application", 2000)
    found = root_access(now_s=1999).find_session(issued.id, issued.token)
    assert found is not None
    assert (found.secret, found.claims.role, found.claims.name) == (issued.secret, "application", "ci")
    for other in root_access(now_s=2000), root_access("rotated"), root_access(accepts_any=True):
        assert other.find_session(issued.id, issued.token) is None


def test_modified_tokens_are_unknown() -> None:
    rng = random.Random(1)
    root = root_access()
    issued = root.issue_session("ci", "", 2000)
    assert root.find_session(issued.id, root.issue_session("ci", "", 9000).token) is None
    for _ in range(300):
        at = rng.randrange(len(issued.token))
        token = issued.token[:at] + rng.choice(["", "\xff", "\ud800", "=", "!" * 5000]) + issued.token[at + 1 :]
        assert root.find_session(issued.id, token) is None


@pytest.mark.parametrize(
    "change", [{"RoleArn": "application"}, {"RoleSessionName": "a/b"}, {"DurationSeconds": "43201"}]
)
def test_invalid_parameters_are_rejected(change: dict[str, str]) -> None:
    valid = {"Action": "AssumeRole", "RoleArn": "arn:aws:iam::123456789012:role/a", "RoleSessionName": "ci"}
    root_sts_result(valid, root_access(), None)
    with pytest.raises(AwsError, match=next(iter(change))):
        root_sts_result(valid | change, root_access(), None)
