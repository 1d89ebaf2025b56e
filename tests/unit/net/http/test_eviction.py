from dataclasses import dataclass

from net.http.eviction import pick_connection_to_evict


@dataclass(eq=False)
class Connection:
    has_received_data: bool = False
    is_busy: bool = False

    def abort(self) -> None: ...


def test_silent_connections_are_evicted_before_idle_ones() -> None:
    idle = Connection(True)
    silent = Connection()
    later = Connection()
    busy = Connection(True, True)
    connections = dict.fromkeys((busy, idle, silent, later))
    new = dict(connections)
    left = []
    while (gone := pick_connection_to_evict(connections, new)) is not None:
        del connections[gone]
        left.append(gone)
    assert left == [silent, later, idle]
