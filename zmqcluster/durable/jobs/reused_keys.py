"""Holds a job whose step runs again, and repeats an idempotency key with other arguments.

The call has not run. Only a person can tell whether it is the earlier call with another timestamp, or a call of its
own. The job's code must not get the KeyReused, because it might compensate for the earlier call, which has succeeded.

    KeyReused ──> the step runs for the first time ──> the step gets the error
              ├──> no decision yet ──> the job is held until ``accept`` or ``retry``, and then the step runs again
              ├──> accepted ──> the step gets the stored reply
              └──> retried ──> the call is sent under a new key, which may be a reused one in turn

A call always tries its own key first. So after a ``retry``, a call with the first arguments still counts once.
"""

import asyncio
from collections.abc import Awaitable, Callable
from hashlib import blake2b
from reprlib import Repr
from typing import Any, NamedTuple

from zmqcluster.core import BoundCall, route_keyed_calls
from zmqcluster.durable.jobs.attempt import NEW_CALL, REUSED_KEY
from zmqcluster.durable.jobs.record import ReusedKey
from zmqcluster.durable.jobs.steps import STEPS, Steps
from zmqcluster.durable.jobs.tries import STEP, RunningStep
from zmqcluster.durable.once.replies import STEP_KEY, encoded_text
from zmqcluster.errors import KeyReused
from zmqcluster.otp.server.handler_calls import STORED_KEY
from zmqcluster.stores.store import Key

CALL_LENGTH_MAX = 500
PROBLEM = REUSED_KEY + (
    "its step {step!r} has run again, and has called {method}() of {callee} with {key} and other arguments. That call "
    "did not run. If it repeats the earlier call, accept the job. If it is another call, retry the job"
)

_short = Repr()
_short.maxstring = _short.maxother = 200


class KeyedCall(NamedTuple):
    """A call with an idempotency key. ``worker`` is None for a durable server that is no worker."""

    worker: Key | None
    method: str
    key: str
    arguments: tuple[Any, ...]
    keywords: dict[str, Any]


async def key_after_reuse(call: KeyedCall, error: KeyReused) -> str | None:
    """Return the key under which to send a call again, or None if the reply in ``error`` is its reply.

    It raises ``error`` outside of a step that runs again. It holds a job that has no decision yet.
    """
    steps = STEPS.get()
    running = STEP.get()
    is_own = error.key == call.key  # the method may pass on the error of another call
    if steps is None or running is None or not running.is_running or not is_own:
        raise error
    try:
        if running.runs_again or call.key.startswith(STEP_KEY):
            return await _decided_key(steps, running, call)
        await steps.attempt.confirm()  # if this attempt is stale, its successor may have used the key
    except asyncio.CancelledError:
        steps.attempt.check()  # a thread that waits for the call would get a plain cancellation as an Exception
        raise
    raise error


async def _decided_key(steps: Steps, running: RunningStep, call: KeyedCall) -> str | None:
    origin = encoded_text(repr((running.key, call.worker and tuple(call.worker), call.method, call.key)))
    reused = ReusedKey(blake2b(origin, digest_size=16).hexdigest(), running.retry)
    decision = steps.decision_on(reused)
    if decision is None:
        await steps.hold_for_decision(running, reused, _problem_of(running.name, call))
    return None if decision == "accept" else f"{STEP_KEY}{running.key}/retry {reused.call_id}"


async def call_with_key(call: KeyedCall, send: Callable[[str], Awaitable[Any]]) -> Any:
    """Return the reply to a call that ``send`` makes with a given key."""
    while True:
        try:
            return await send(call.key)
        except KeyReused as error:
            key = await key_after_reuse(call, error)
            if key is None:
                return error.reply
            call = call._replace(key=key)


def _send_to_server(bound: BoundCall[..., Any], arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Any:
    """Send a call with a key to a durable server that is no worker. Return a future of the reply."""
    first = bound._send(arguments, keywords)
    running = STEP.get()
    assert bound.once_key is not None
    if running is None or bound.once_key.startswith(STORED_KEY):  # a stored message is always the same call
        return first

    def send(key: str) -> Awaitable[Any]:
        return first if key == bound.once_key else bound.once(key)._send(arguments, keywords)

    return asyncio.create_task(call_with_key(KeyedCall(None, bound.name, bound.once_key, arguments, keywords), send))


route_keyed_calls(_send_to_server)


def _problem_of(step: str, call: KeyedCall) -> str:
    callee = "a server" if call.worker is None else f"{call.worker.kind} {call.worker.name!r}"
    key = "the same automatic key" if call.key.startswith(STEP_KEY) else f"the used key {call.key!r:.100}"
    named = [f"{name}={_short.repr(value)}" for name, value in call.keywords.items() if not name.startswith("@")]
    arguments = ", ".join([*map(_short.repr, call.arguments), *named])[:CALL_LENGTH_MAX]
    problem = PROBLEM.format(step=step, method=call.method, callee=callee, key=key)
    return f"{problem}{NEW_CALL}{call.method}({arguments})".encode(errors="backslashreplace").decode()
