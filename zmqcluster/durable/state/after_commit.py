"""After-commit callbacks: functions that run once the change of a handler is committed.

A callback is kept with the rows and letters that its handler has written, so whatever discards the handler's change
discards the callback too.
"""

import asyncio
import inspect
import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from zmqcluster.core import at_end, current_scheduler, send_as_worker
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.state.saved_state import SavedState, is_dry_run, own_state
from zmqcluster.errors import ConfigError, TooManyCallbacks
from zmqcluster.ids import Pid
from zmqcluster.native.data_copies import copy_data
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.store import Key
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.durable")

RUNNING_MAX = 50_000  # callbacks on a node; one that already waits for its commit starts in any case
CALLBACK_BYTES = 2_048  # of its process; it counts towards the bound of one commit
RUNNING: NodeKey[set[Pid]] = NodeKey("durable.commit_callbacks")
FAILED = "%s %r: after_commit(%s) has failed, and is not retried. Such errors are not logged again for a minute"
INTERRUPTED = "%s %r: after_commit(%s) was interrupted, and is not retried. Others are not logged for a minute"


def after_commit[**P](function: Callable[P, object], /, *arguments: P.args, **keywords: P.kwargs) -> None:
    """Call a function after the change of the current handler has been committed.

    Unlike ``saved``, this also works in a call with ``once``, and in a message of ``on_commit`` or ``enqueue``. If the
    change is discarded, the function is not called. The function runs **at most once**: it is not retried if it raises
    an exception, and it is lost if the node dies or does not learn of the commit. Use a job for work that must happen.

    The function runs on the event loop, in a process of its own, so pass it values and not ``self``. For blocking code,
    write ``after_commit(asyncio.to_thread, send_mail, address)``. The reply does not wait for the function. A node that
    shuts down gives it 5 seconds after the servers have stopped.

    The data among the arguments is copied at once: lists, dicts, sets, arrays, dataclasses and models, at any depth. A
    later handler cannot change what the function gets. Other objects, such as a client, are passed as they are.

    The functions of one server start in the order of its commits, and what they send or broadcast arrives in the order
    of sending. A function that first awaits something may be overtaken by the next one.

    Args:
        function: A plain or async function.
        *arguments: The positional arguments for the function.
        **keywords: The keyword arguments for the function.
    Raises:
        UsageError: The caller is not a handler of a durable server.
        ConfigError: ``function`` is not callable.
        TooManyCallbacks: The node is already running 50,000 such functions.
    """
    if not callable(function):
        if inspect.iscoroutine(function):
            function.close()
        given = type(function).__name__
        raise ConfigError(f"after_commit takes a function, not a {given}: write after_commit(send, order_id)")
    if is_dry_run():
        return
    state = own_state("after_commit()")
    name = getattr(function, "__qualname__", type(function).__name__)
    bound = partial(function, *arguments, **keywords)  # which takes over the arguments of another ``partial``
    arguments_now, keywords_now = copy_data((bound.args, bound.keywords))
    callback = CommitCallback(state.writer, state.store_key, name, partial(bound.func, *arguments_now, **keywords_now))
    if state.has_forgotten_itself:  # that was its last commit
        callback()
    elif len(_running()) >= RUNNING_MAX:
        report_overload(current_scheduler(), "callback_refused", state.store_key.kind)
        raise TooManyCallbacks(RUNNING_MAX)
    else:
        state.pending_rows().reserve(CALLBACK_BYTES, "the callback", name).callbacks.append(callback)


def start_after_deletion(state: SavedState) -> None:
    """Start the callbacks of a handler that has forgotten its server: the deletion is its commit."""
    if state.rows is not None and state.rows.unsettled is not None:
        for callback in state.rows.unsettled.callbacks:
            if isinstance(callback, CommitCallback):
                callback()


@dataclass(slots=True)
class CommitCallback:
    """One callback. Once it runs it belongs to the node, so its server may sleep, move or crash meanwhile."""

    writer: Committer
    key: Key
    name: str
    function: Callable[[], object]

    def __call__(self) -> None:
        """Start the callback in a process of its own. The state writer calls this, and must run no program code."""
        running = _running()
        pid = spawn(self._run)
        if at_end(pid, CommitCallback, running.discard):
            running.add(pid)

    async def _run(self) -> None:
        send_as_worker(self.key)
        try:
            result = self.function()
            if inspect.isawaitable(result):
                await result
        except Exception as error:
            if self.writer.may_log((self.key.kind, self.name, type(error).__name__)):
                log.exception(FAILED, *self.key, self.name)
        except asyncio.CancelledError:
            if self.writer.may_log((self.key.kind, self.name, INTERRUPTED)):
                log.warning(INTERRUPTED, *self.key, self.name)
            raise


def _running() -> set[Pid]:
    node_local = current_scheduler().node_local
    if RUNNING not in node_local:
        running = node_local[RUNNING] = set[Pid]()
        shutdown_plan().finish_checks.append(lambda: not running)
    return node_local[RUNNING]
