"""Two clusters accept none of each other's credentials, unless one has restored the other's stored users."""

from cluster.users.access import AccessControl
from cluster.users.tokens import ROOT, cluster_token
from runtime.real import SystemClock
from tests.unit.cluster.users.local_users import LocalUsers


def test_a_cluster_with_the_same_user_names_accepts_no_credential() -> None:
    first = LocalUsers("kv", SystemClock())
    second = LocalUsers("kv", SystemClock())
    for users in first, second:
        users.set_user("ann")
    token = first.commit(lambda change: change.add_token("ann"))[1]
    ann = first.access.authenticate_token(token)
    session = first.access.session_credentials(ann, 3600)
    # The cluster keys are equal, so only the user's random ID distinguishes these credentials.
    assert first.access.find_access_key(session.id, session.token) is not None
    assert second.access.find_access_key(session.id, session.token) is None
    assert second.access.find_token(first.access.sign_token(ann, 3600)) is None
    assert second.access.find_token(token) is None


def test_a_restored_cluster_accepts_only_stored_credentials() -> None:
    original = LocalUsers("kv", SystemClock())
    restored = AccessControl("kv", [b"r" * 32], SystemClock())
    original.set_user("ann")
    token = original.commit(lambda change: change.add_token("ann"))[1]
    restored.install(original.directory)
    assert restored.find_token(token) is not None
    assert restored.find_token(cluster_token(original.access.keys[0], ROOT)) is None
    for principal in original.access.authenticate_token(token), original.access.root:
        session = original.access.session_credentials(principal, 3600)
        assert restored.find_access_key(session.id, session.token) is None
        assert restored.find_token(original.access.sign_token(principal, 3600)) is None
