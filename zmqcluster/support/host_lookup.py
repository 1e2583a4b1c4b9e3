"""Name resolution that neither blocks the event loop nor waits for the threads of ``asyncio.to_thread``."""

import ipaddress
import socket
from contextlib import suppress
from functools import partial

from zmqcluster.support.daemon_threads import in_own_thread


async def look_up(host: str) -> list[str]:
    """Return the IP addresses of ``host``, the best first. Raises OSError, as ``socket.getaddrinfo``.

    Each lookup has a thread of its own, and nobody waits for the thread: a name server that does not answer keeps it
    for some twenty seconds.
    """
    with suppress(ValueError):
        ipaddress.ip_address(host)
        return [host]
    ask = partial(socket.getaddrinfo, host, None, type=socket.SOCK_STREAM)
    try:
        found = await in_own_thread(f"zmqcluster-lookup-{host}", ask)
    except UnicodeError as error:  # a label of more than 63 characters
        raise OSError(str(error)) from error
    return list(dict.fromkeys(str(each[4][0]) for each in found))
