"""Tests the registry calls of membership changes."""

from net.bearer import is_internal
from orrery.maintenance import member_changes
from runtime.real import EventLoopNet


def test_deregistration_is_internal_traffic(monkeypatch):
    nets = []

    class FakeRegistryClient:
        def __init__(self, addresses, *, net, random):
            nets.append(net)

        async def deregister(self, request):
            pass

        async def close(self):
            pass

    monkeypatch.setattr(member_changes, "RegistryClient", FakeRegistryClient)
    member_changes.MembershipAdmin((), EventLoopNet(), EventLoopNet(), ["127.0.0.1:1"]).deregister("cache-1")
    assert [is_internal(net) for net in nets] == [True]
