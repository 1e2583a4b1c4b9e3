"""``HandshakeThread``: no order of events ends it."""

import signal
import socket
import threading
from pathlib import Path
from queue import SimpleQueue

from tests.support.transport import zmtp
from zmqcluster.network.transport.direct_ipc.acceptor import HandshakeThread
from zmqcluster.network.transport.direct_ipc.zmtp_handshake import Handshake, accept

GREETING = zmtp.greeting(b"NULL")
WAIT_S_MAX = 10.0


def test_peer_whose_place_is_given_away_while_it_sends_does_no_harm(tmp_path: Path) -> None:
    accepted: list[Handshake] = []
    is_busy, may_go_on = threading.Event(), threading.Event()
    admitted: SimpleQueue[socket.socket] = SimpleQueue()

    def new_handshake() -> Handshake:
        accepted.append(accept(None))
        if len(accepted) == 2:
            is_busy.set()
            may_go_on.wait(WAIT_S_MAX)
        return accepted[-1]

    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    listener.bind(str(tmp_path / "a.ipc"))
    listener.listen()
    thread = HandshakeThread(new_handshake, 2, admitted.put, lambda address, problem: None)
    thread.listen(listener)
    peers = [socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) for _ in range(3)]
    try:
        for peer in peers[:2]:
            peer.connect(listener.getsockname())
        assert is_busy.wait(WAIT_S_MAX)
        peers[2].connect(listener.getsockname())  # costs the first its place, in the same turn in which that one sends
        peers[0].sendall(GREETING)
        may_go_on.set()
        peers[2].sendall(GREETING + zmtp.command(b"READY"))
        admitted.get(timeout=WAIT_S_MAX).close()
    finally:
        thread.close()
        for peer in peers:
            peer.close()


def test_peer_that_has_left_raises_no_sigpipe(tmp_path: Path) -> None:
    """Many scripts restore the default of that signal, which ends the process."""
    signals: list[int] = []
    admitted: SimpleQueue[socket.socket] = SimpleQueue()
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    listener.bind(str(tmp_path / "a.ipc"))
    listener.listen()
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as peer:
        peer.connect(listener.getsockname())
        peer.sendall(GREETING + zmtp.command(b"READY"))
    thread = HandshakeThread(lambda: accept(None), 2, admitted.put, lambda address, problem: None)
    earlier = signal.signal(signal.SIGPIPE, lambda number, _: signals.append(number))
    try:
        thread.listen(listener)
        admitted.get(timeout=WAIT_S_MAX).close()
    finally:
        thread.close()
        signal.signal(signal.SIGPIPE, earlier)
    assert signals == []
