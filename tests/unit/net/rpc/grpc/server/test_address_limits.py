from net.rpc.grpc.server.address_limits import ADDRESSES_MAX, AddressLimiters


def test_connections_from_one_address_share_reset_limiter() -> None:
    addresses = AddressLimiters()
    first = addresses.reset_limiter_for("10.0.0.1")
    assert addresses.reset_limiter_for("10.0.0.1") is first
    assert addresses.reset_limiter_for("::ffff:10.0.0.1") is not addresses.reset_limiter_for("::ffff:10.0.0.2")
    assert addresses.reset_limiter_for("10.0.0.2") is not first


def test_ipv6_clients_are_grouped_by_network() -> None:
    addresses = AddressLimiters()
    assert addresses.reset_limiter_for("2001:db8::1%eth0") is addresses.reset_limiter_for("2001:db8::2")
    assert addresses.reset_limiter_for("2001:db8::1") is not addresses.reset_limiter_for("2001:db8:0:1::1")


def test_least_recently_seen_address_is_evicted() -> None:
    addresses = AddressLimiters()
    kept = addresses.reset_limiter_for("kept")
    forgotten = addresses.reset_limiter_for("forgotten")
    for number in range(ADDRESSES_MAX - 1):
        addresses.reset_limiter_for("kept")
        addresses.reset_limiter_for(str(number))
    assert addresses.reset_limiter_for("kept") is kept
    assert addresses.reset_limiter_for("forgotten") is not forgotten
