"""The address that a broker in a container advertises. tests/compose/test_container.py covers real networks."""

import pytest

from runtime.real import routes
from services.broker.api.published_address import address_for_client

IPV4_ROUTES = """\
Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT
eth0 00000000 010011AC 0003 0 0 0 00000000 0 0 0
eth0 000011AC 00000000 0001 0 0 0 0000FFFF 0 0 0
"""
ZERO = "0" * 32
IPV6_ROUTES = f"""\
fd00{ZERO[4:]} 40 {ZERO} 00 {ZERO} 00000100 00000001 00000000 00000001 eth0
{ZERO} 00 {ZERO} 00 fd00{ZERO[5:]}1 00000400 00000001 00000000 00000003 eth0
{ZERO} 00 {ZERO} 00 {ZERO} ffffffff 00000001 00000000 00200200 lo
"""


@pytest.fixture
def file(tmp_path, monkeypatch):
    (tmp_path / "route").write_text(IPV4_ROUTES)
    (tmp_path / "ipv6_route").write_text(IPV6_ROUTES)
    monkeypatch.setattr(routes, "ROUTE_TABLES", tmp_path)
    (tmp_path / "address").write_text("localhost:32768\n")
    return tmp_path / "address"


@pytest.mark.parametrize(
    ("client", "local", "is_published"),
    [
        ("127.0.0.1", "127.0.0.1:9092", False),
        ("172.17.0.3", "172.17.0.2:9092", False),
        ("172.17.0.1", "172.17.0.2:9092", True),
        ("172.17.0.2", "172.17.0.2:9092", True),
        ("192.168.65.1", "172.17.0.2:9092", True),
        ("::1", "[::1]:9092", False),
        ("fd00::3", "[fd00::2]:9092", False),
        ("fd00::1", "[fd00::2]:9092", True),
        ("2001:db8::1", "[fd00::2]:9092", True),
    ],
)
def test_only_forwarded_clients_get_the_published_address(file, client, local, is_published):
    assert address_for_client(str(file), client, local) == ("localhost:32768" if is_published else local)


@pytest.mark.parametrize("content", [b"", b"localhost", b"a b:1", b"\xff:1", b"a" * 999 + b":1", None])
def test_an_invalid_or_missing_file_gives_the_local_address(file, content):
    file.unlink() if content is None else file.write_bytes(content)
    assert address_for_client(str(file), "172.17.0.1", "172.17.0.2:9092") == "172.17.0.2:9092"
