"""Forked children that stay alive, and keep what they have inherited."""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager

import pytest

FORK_S = 0.5  # a fork that has not returned by then waits for the code under test


@contextmanager
def forked_child() -> Iterator[None]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        if not (pid := os.fork()):
            try:
                theirs.send(b"!")
                signal.pause()
            finally:
                os._exit(0)
        try:
            ours.recv(1)
            yield
        finally:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)


@contextmanager
def fork_after_next_call(owner: object, name: str) -> Iterator[Callable[[], None]]:
    """Fork in another thread as soon as the function has returned. Yield a function that waits for the child."""
    function = getattr(owner, name)

    def call_and_fork(*arguments: object, **options: object) -> object:
        patch.undo()
        result = function(*arguments, **options)
        forks.append(thread.submit(children.enter_context, forked_child()))
        wait(forks, FORK_S)
        return result

    forks = []
    with ExitStack() as children, ThreadPoolExecutor(1) as thread, pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, call_and_fork)
        yield lambda: forks[0].result()
