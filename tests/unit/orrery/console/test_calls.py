"""A call never has more permissions than its caller."""

from types import SimpleNamespace

import pytest

from cluster.oidc.login import Session
from net.http import Headers, HttpError, Request
from orrery.console.access_control import AccessControl
from orrery.console.calls import CALLS_PATH, PageCalls
from plugin.page_calls import CallContext


def test_an_anonymous_call_does_not_get_the_access_key_of_the_operator():
    with pytest.raises(HttpError) as error:
        CallContext(None, "").aws_variables()
    assert error.value.status == 401


@pytest.mark.parametrize(("role", "status"), [("read", 403), ("write", 403), ("admin", 400)])
async def test_single_sign_on_needs_the_admin_role_in_a_cluster_with_users(role, status):
    party = SimpleNamespace(find_session=lambda _: Session("ann", (role,), {}, 2**40))
    access = AccessControl("key", is_open=True, login=SimpleNamespace(relying_party=lambda: party))
    access.users = SimpleNamespace(find_principal=lambda _: None)
    request = Request("POST", f"{CALLS_PATH}kv/list", Headers([]), b"invalid", "1.1")
    with pytest.raises(HttpError) as error:
        await PageCalls(access, "root", None).serve(request, None)
    assert error.value.status == status


@pytest.mark.parametrize(("call", "message"), [("get", "needs the secret key of documents"), ("delete", "read-only")])
async def test_a_console_without_a_key_names_the_cause(call, message):
    request = Request("POST", f"{CALLS_PATH}documents/{call}", Headers([]), b"{}", "1.1")
    with pytest.raises(HttpError, match=message):
        await PageCalls(AccessControl(None, is_open=True), "", None).serve(request, None)
