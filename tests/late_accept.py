"""A workaround for the suites that run asyncio servers in the process of pytest."""

from asyncio.selector_events import BaseSelectorEventLoop

_create_accepted_transport = BaseSelectorEventLoop._accept_connection2


async def _accept_unless_closed(loop, protocol_factory, connection, extra, tls=None, server=None, *options):
    """Closes a connection that asyncio accepted just before its server closed.

    asyncio abandons such a connection, and the ResourceWarning then fails whichever test collects the garbage.
    """
    if server is not None and not server.sockets:
        connection.close()
    else:
        await _create_accepted_transport(loop, protocol_factory, connection, extra, tls, server, *options)


def close_late_connections() -> None:
    BaseSelectorEventLoop._accept_connection2 = _accept_unless_closed
