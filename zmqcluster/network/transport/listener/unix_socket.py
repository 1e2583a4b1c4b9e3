"""The listening Unix socket of a node. Without a cookie, its file mode is all that keeps other users out."""

import contextlib
import socket
from pathlib import Path

from zmqcluster.network.transport.listener.tcp_port import BACKLOG


def listen_privately(path: Path) -> socket.socket:
    """Return a socket that listens at ``path``, and to which only this user can connect. Raises OSError."""
    with contextlib.ExitStack() as undo:
        listener = undo.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        path.unlink(missing_ok=True)  # the node holds its name, so this is its own socket or that of a killed process
        listener.bind(str(path))
        path.chmod(0o600)  # before ``listen``, because until now the umask decides who may connect
        listener.listen(BACKLOG)
        undo.pop_all()
    return listener
