"""The names by which policies refer to a user.

The first name of each type is the one that STS reports, and the value of a policy variable. The others are equivalent
spellings, in which each user is its own account.
"""

from typing import NamedTuple

from cluster.aws.sts import ACCOUNT_ID, assumed_role_arn
from services.objects.records import User


class RoleSession(NamedTuple):
    """The role that a session has assumed, and the name of the user who assumed it."""

    role: str
    user: str


def principal_arns(user: User, session: RoleSession | None) -> list[str]:
    """Returns the values of `aws:PrincipalArn`. As in IAM, a session has the ARN of its role."""
    without_account = f"arn:aws:iam:::user/{user.name}"
    if session is not None:
        return [f"arn:aws:iam::{ACCOUNT_ID}:role/{session.role}", assumed_role_arn(*session), without_account]
    return [f"arn:aws:iam::{ACCOUNT_ID}:user/{user.name}", without_account]


def user_ids(user: User, session: RoleSession | None) -> list[str]:
    """Returns the values of `aws:userid`."""
    return [user.id, user.name] if session is None else [f"{session.role}:{session.user}", user.id]


def principal_names(user: User, session: RoleSession | None) -> set[str]:
    """Returns the ID of a user, and the resource parts of the ARNs that name it in a `Principal` element."""
    names = {user.id, f"user/{user.id}", f"user/{user.name}"}
    return names if session is None else {*names, f"assumed-role/{session.role}/{session.user}"}
