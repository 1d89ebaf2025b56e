"""The idle time of a drained connection."""

from net.draining import IdleTimer


def test_connection_is_idle_only_while_it_has_nothing_to_send() -> None:
    timer = IdleTimer(0.0)
    samples = [(10, False), (10, False), (20, False), (20, True), (20, True), (20, False), (20, False)]
    idle_s = [timer.idle_s(now_s, sent, has_unsent=unsent) for now_s, (sent, unsent) in enumerate(samples)]
    assert idle_s == [0, 1, 0, 0, 0, 1, 2]
