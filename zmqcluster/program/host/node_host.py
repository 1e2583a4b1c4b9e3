"""``HOST``: the one owner of the nodes that start at their first use, and of their thread.

A ``Background``, a client or a Bus starts its node by giving the host a *lease*. That stands for one run of the node:
``release()`` asks the node to stop, and the future ``ended`` is done when it has stopped or was given up.

All nodes of an OS process share one event loop. That is a loop of the program, such as that of an AsyncBus, or else the
loop of *the host's thread*, which starts with its first lease and ends with its last. A forked child has no leases.

At the program's exit, the host stops the nodes that still run:

    the main thread ends ──> Python joins other threads ──> atexit: stop each Background, then the Buses

The Buses come last, because the processes of a Background may publish while they stop. But a Background with workers
first lets the handlers and services of the Buses finish, which may call these. For a child process, which skips
``atexit``, see child_exit.py. After the exit nothing would stop a node, so whoever starts one then stops it too.

Rule: under ``lock`` nobody logs or waits for the loop. A handler of logging may want it while it holds its own.
"""

import asyncio
import atexit
import concurrent.futures
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial

from zmqcluster.errors import UsageError
from zmqcluster.program.host.child_exit import call_at_child_exit, deferred_sigterm
from zmqcluster.program.host.futures import settle
from zmqcluster.program.host.host_thread import HostThread, LoopWatcher, check_threads, waits_for_stop
from zmqcluster.program.host.lease import Lease
from zmqcluster.program.host.log_relay import LOG_RELAY
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lazy_nodes import BACKGROUNDS
from zmqcluster.runtime.node_loop import loop_of_nodes
from zmqcluster.support.forks import notice_bypass, on_fork, reset_in_child

SECOND_NODE = (
    "this process has a node already, and cannot start one in another thread. Give all Workers to the first one, in "
    "its tree or its zc.client(...): a further client with only those Workers, and no settings, then uses that node"
)


class NodeHost:
    """Knows each lease that has not ended, and where it runs. Any thread may call its methods.

    Attributes:
        has_exit_begun: the program exits, and each Background stops or has stopped.
        is_exiting: the program exits, and the Buses have begun to close.
        has_exited: nothing will stop a node that starts now.
    """

    def __init__(self) -> None:
        self._has_exit_hook = False
        self._leases: dict[Lease, HostThread | None] = {}  # None stands for a loop of the program
        self._inherited: list[Lease] = []  # if a child collected these, their tasks would stop the parent's nodes
        self._reset()
        BACKGROUNDS.add(self)
        reset_in_child(self._reset)

    def _reset(self) -> None:
        self.lock = threading.RLock()  # a signal handler may stop a node while its thread holds this
        self.has_exit_begun = False
        self.is_exiting = False
        self.has_exited = False
        self._is_stopping_at_exit = False
        self._end_process: Callable[[], None] | None = None
        self._leases = {}
        self._thread: HostThread | None = None
        self._ending: HostThread | None = None  # the latest one that has lost its last lease

    # --- leases

    def loop_of_program(self) -> asyncio.AbstractEventLoop | None:
        """Return the running loop that has the nodes of this OS process, unless it is that of the host's thread."""
        with self.lock:
            for lease, thread in self._leases.items():
                if thread is None and lease.loop is not None and lease.loop.is_running():
                    return lease.loop
            loop = loop_of_nodes()
            if self._thread is not None and loop is self._thread.loop:
                return None
            return loop

    @property
    def has_thread(self) -> bool:
        thread = self._thread
        return thread is not None and not thread.is_ending

    def is_own_thread(self) -> bool:
        """Return whether the caller runs in the host's thread."""
        thread = self._thread
        return thread is not None and thread.thread is threading.current_thread()

    def watch_own_loop(self, watcher: LoopWatcher) -> bool:
        """Return whether the caller runs in the host's thread. If so, ``watcher`` is told when that loop is closed."""
        thread = self._thread
        if thread is None or thread.thread is not threading.current_thread():
            return False
        thread.watchers.add(watcher)
        return True

    def can_keep_thread(self) -> bool:
        """Return whether a node could run in the host's thread, and would be stopped at the exit."""
        try:
            check_threads()
        except UsageError:
            return False
        return not (self.is_exiting or self.has_exited)

    def gives_way(self) -> bool:
        """Return whether the caller has to ``stop`` the host's thread before it starts a node, and may do so."""
        with self.lock:
            return self.has_thread and not self.is_own_thread() and all(each.gives_way() for each in self._leases)

    def prepare_thread(self) -> None:
        """Call this before a ``start`` in the host's thread, without the lock. Raises UsageError if none can run."""
        check_threads()
        call_at_child_exit(self._stop_at_exit)

    def start(self, lease: Lease, loop: asyncio.AbstractEventLoop | None = None) -> None:
        """Begin to run a lease on a loop of the program, or else in the host's thread. For a Bus it is idempotent.

        Raises:
            UsageError: a Background is running already, and this lease is another one.
        """
        with self.lock:
            has_background = any(not each.is_of_bus for each in self._leases)
            if has_background and not lease.is_of_bus:
                raise UsageError(SECOND_NODE)
            forget_fork = on_fork(partial(self._inherited.append, lease))
            lease.ended.add_done_callback(lambda _: forget_fork())
            thread = None
            if loop is not None:
                lease.begin_on(loop)
            else:
                thread = self._running_thread()
                thread.begin(lease)
            self._leases[lease] = thread
            lease.ended.add_done_callback(partial(self._on_lease_ended, lease))

    def _running_thread(self) -> HostThread:
        if self._thread is None or self._thread.is_ending:
            thread = HostThread()
            thread.ended.add_done_callback(partial(self._on_thread_ended, thread))
            thread.start()
            self._thread = thread
        return self._thread

    def _on_lease_ended(self, lease: Lease, _: object) -> None:
        with self.lock:
            thread = self._leases.pop(lease, None)
            if thread is not None and thread not in self._leases.values():
                thread.end(getattr(lease, "time", None))  # a lease that never began has no deadline for its stop
                self._ending = thread

    def _on_thread_ended(self, thread: HostThread, ended: Future[None]) -> None:
        """Leases are left only if the thread has failed, as when it could not make its loop."""
        for lease, its_thread in list(self._leases.items()):
            if its_thread is thread:
                settle(lease.ended, error=ended.exception())

    # --- stopping

    def stop(self, *leases: Lease) -> None:
        """Stop these nodes, by default all in the host's thread, and wait unless the caller is on their loop."""
        if not leases:
            leases = tuple(lease for lease, thread in list(self._leases.items()) if thread is not None)
        for lease in leases:
            lease.release()
        began_s = time.monotonic()  # they stop at the same time, so their deadlines do not add up
        for lease in leases:
            if lease.loop is None or lease.loop is not asyncio._get_running_loop():
                self._wait_for(lease, max(0.0, began_s + lease.shutdown_s - time.monotonic()))
                if lease.ended.done():  # a future wakes its waiters before it runs its callbacks
                    self._on_lease_ended(lease, None)
                self.wait_if_idle(lease.shutdown_s)

    def _wait_for(self, lease: Lease, limit_s: float) -> None:
        """Wait until a released lease has ended, or abandon it if its loop is blocked or cannot run."""
        loop = lease.loop
        has_thread = self._leases.get(lease) is not None
        if lease.ended.done():
            return
        if has_thread or loop is None or loop.is_running():
            for wait_s in waits_for_stop(lambda: lease.loop, limit_s):
                if concurrent.futures.wait([lease.ended], wait_s).done:
                    return
        elif not loop.is_closed() and asyncio._get_running_loop() is None:
            loop.run_until_complete(wait_until(lease.ended.done, None))  # the program has only stopped its loop
            return
        self.abandon(lease)

    def abandon(self, lease: Lease) -> None:
        """Give up on a node whose loop is blocked or closed. It stops if that loop ever runs again."""
        lease.release()
        settle(lease.ended)
        self._ending = None

    def wait_if_idle(self, limit_s: float) -> None:
        """If the host's thread has lost its last lease, wait for its end."""
        with self.lock:  # the end of that lease may still be handled
            thread = self._ending
        if thread is None or thread.thread is threading.current_thread():
            return
        for wait_s in waits_for_stop(lambda: thread.loop, limit_s):
            thread.thread.join(wait_s)
            if not thread.thread.is_alive():
                break
        if self._ending is thread:
            self._ending = None

    # --- the exit

    def expect_use(self, *, before_earlier_hooks: bool = False) -> None:
        """The program has made a Bus or a Background, so it needs the exit hook. An import adds none.

        Args:
            before_earlier_hooks: register it again, so that it runs before all that ``atexit`` has until now.
        """
        if self._has_exit_hook and not before_earlier_hooks:
            return
        main = threading.main_thread()
        if threading.current_thread() is main and not main.is_alive():  # in a handler of ``atexit``
            self.has_exited = self.has_exited or not self._has_exit_hook
        else:
            atexit.unregister(self._stop_at_exit)
            atexit.register(self._stop_at_exit)
            self._has_exit_hook = True

    def exit_early(self, end_process: Callable[[], None]) -> None:
        """For a signal handler after the end of the main thread: stop the nodes, and then call ``end_process``.

        If the signal has interrupted that stop, this returns at once, and the stop continues.
        """
        self._end_process = end_process
        if not self._is_stopping_at_exit:
            self._stop_at_exit()

    def _stop_at_exit(self) -> None:
        self._is_stopping_at_exit = True
        try:
            self._stop_all()
        finally:
            self._is_stopping_at_exit = False
            end_process, self._end_process = self._end_process, None  # a child's ``os._exit`` calls this method again
            if end_process is not None:
                end_process()

    def _stop_all(self) -> None:
        notice_bypass()
        with deferred_sigterm():  # a pool also terminates a spawned child that has come to ``atexit``
            LOG_RELAY.flush()  # a handler may need a Bus for these records
            self.has_exit_begun = True
            for lease in list(self._leases):
                if not lease.is_of_bus:
                    self.stop(lease)
            self.is_exiting = True
            self.stop(*self._leases)
            self.has_exited = True
            self.stop()  # a service may have used a client meanwhile
            LOG_RELAY.give_up()

    def end_daemon_thread(self) -> None:
        """At the program's exit, end a daemon thread whose Bus was closed, without a traceback or another node."""
        if self.is_exiting and threading.current_thread().daemon and asyncio._get_running_loop() is None:
            raise SystemExit


HOST = NodeHost()
