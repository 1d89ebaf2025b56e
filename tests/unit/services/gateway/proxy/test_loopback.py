"""The gateway is a forward proxy only on request, and only for this machine."""

import pytest

from orrery.backup.settings import is_backed_up_setting
from orrery.project.http_option import require_plain_loopback
from plugin.errors import OperatorError
from services.gateway.config import GatewaySection
from services.gateway.spec import SPEC
from tests.unit.services.gateway.proxy.local_proxy import respond_with, running_proxy

OK = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"


async def test_another_gateway_ignores_the_server_of_an_absolute_url():
    routed = []
    named = []
    async with running_proxy(respond_with(OK, routed)) as run, running_proxy(respond_with(OK, named)) as other:
        address = other.proxy.address.encode()
        await run.request(b"GET http://%b/a HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n" % address)
    assert (len(routed), named) == (1, [])


@pytest.mark.parametrize("options", [{"listen": "0.0.0.0:8080"}, {"trusted_proxies": ("127.0.0.0/8",)}])
def test_a_gateway_that_other_machines_can_reach_rejects_the_setting(options):
    with pytest.raises(ValueError, match="loopback_proxy needs a loopback address"):
        GatewaySection(loopback_proxy=True, **options)


@pytest.mark.parametrize("setting", ["gateway.loopback_proxy", "gateway.cluster_ports"])
def test_a_backup_omits_the_setting(setting):
    assert not is_backed_up_setting(SPEC, setting)


@pytest.mark.parametrize(("host", "secure"), [("192.0.2.1", False), ("127.0.0.1", True)])
def test_the_option_needs_plain_http_on_loopback(host, secure):
    with pytest.raises(OperatorError, match="--http cannot be combined"):
        require_plain_loopback(host, secure=secure)
