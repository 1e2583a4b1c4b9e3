"""Idempotent calls (``once``): the method runs once per key, and its change is committed together with its reply.

    call_once ──> a refusal or a reply is stored for the key ──> repeat it, or raise KeyReused for another call
             ├──> this is a retry, and its reply may have been dropped ──> refuse it
             └──> run the method ──> store its reply with its change

``Workers`` add the keyword TRY to a call. It has the call's *stamp*, which is its time on the caller's clock, and says
whether this is a *retry*: an earlier try may have run. A retry runs only if it is certain that no try has run. If a try
has changed the state and then refused the call, the retry gets the same refusal.

A job's step numbers its calls, and the number is part of their keys. With such a key a refusal is stored too. If the
key has a reply for other arguments, the step's node holds the job: see jobs/reused_keys.py.

A Bus adds a key to each stored message that it passes to a method. The method has not asked for that key, so it may
return any action that replies, or call ``saved()`` before its first change. If it hits a capacity limit, the message
waits for room, as a letter does.

Replies are stored as rows, or in the state if the store has no rows: see replies.py.
"""

import inspect
import logging
from collections.abc import Coroutine
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.core import (
    HANDLER_PREFIX,
    CastMethod,
    Continue,
    NoReply,
    Reply,
    ServerAction,
    copy_value,
    encode,
    failure_code,
    failure_error,
)
from zmqcluster.core import self as current_pid
from zmqcluster.durable.once.call_fingerprints import checksum_as_given, hashes_of
from zmqcluster.durable.once.replies import (
    GENERATIONS,
    MISSING,
    REFUSED,
    STEP_KEY,
    Found,
    Generations,
    KeptReplies,
    ReplyRecord,
    ReplyRows,
    RowsOfKey,
    hash_of_method,
)
from zmqcluster.durable.state.agenda import FULL, FullForNow, is_misfit_error
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.errors import (
    CallTimeout,
    ConfigError,
    EncodeError,
    FrameTooLarge,
    KeyReused,
    NoSuchMethod,
    ProcessExit,
    Refusal,
    UsageError,
)
from zmqcluster.native.error_copies import REFUSAL_LABELS, NoRoom
from zmqcluster.native.notes import Undecoded
from zmqcluster.native.timer_failed import TimerFailed
from zmqcluster.otp.server.handler_call_format import note_handled
from zmqcluster.otp.server.handler_calls import STORED_KEY, attach_traceback, unpacked_arguments, with_reply
from zmqcluster.stores.row_store import Stage

log = logging.getLogger("zmqcluster.durable")

TRY = "@try"
# The second field of TRY. Only RETRY is true.
FIRST_TRY = 0
RETRY = 1
STEP_RETRY = ""  # a first try, whose step has failed before
TOO_LATE = "a server that has dropped the replies of that time"  # ``server`` of the CallTimeout that refuses a retry
FROM_STORE = (
    "%s %r: the retry of a step has called %s() again. It did not run, and got the stored answer, because a step's "
    "calls count once. To ask anew, make the method read_only=True, or call it in a new step"
)
ALREADY_HANDLED = (
    "%s %r: %s() skips the stored message %r, and any others that it has already handled from this queue. To handle "
    "them again, consume them under a new queue name"
)
DEFERRED = (
    "{0}() of {1} {2!r} has run for a job's step, and has deferred its reply, which is therefore not stored. If the "
    "call is repeated, as after a failover, it raises UsageError instead of running twice. Return the reply, or send "
    "it as a signal to zc.wait; if the method only waits, make it read_only=True"
)
DEFERRED_FOR_QUEUE = (
    "{}() cannot defer its reply to a stored message, because a redelivery would repeat its changes. Nothing was "
    "committed. Return when the message is handled, and start a job for later work; if the method only waits, make "
    "it read_only=True"
)
NOT_COMPARABLE = (
    ". The call did not run: a call with an idempotency key, as each call in a step is, needs sendable arguments"
)
NO_REPLY_ROWS = RowsOfKey()
NO_TABLES = "%s %r has stored its replies as rows, and %r has no rows"

Run = partial[Any]  # of ``_run``

# Releases before 0.10 answer a call that repeats a key with other arguments with the first reply. They report it as a
# parked letter to this kind, which no node runs. The tools show and drop such a report, and never retry it.
SKIPPED_CALLS = "skipped.calls"


class OnceCall(NamedTuple):
    """What is stored of a call beside its reply."""

    method: str
    key: str
    checksums: tuple[int, ...]  # the first is stored, and a stored one may equal any; none is 0
    fingerprint: int
    stamp: int
    new_message_id: str | None = None  # of a stored message that its queue passes on for the first time


def call_once(calls: dict[str, Any], server: Any, name: str, key: str, /, *arguments: Any, **keywords: Any) -> Any:
    """Call a method, unless it has replied to a call with this key already. The result may be a coroutine."""
    state: SavedState = server._saved
    stamp, is_retry = keywords.pop(TRY, (0, FIRST_TRY))
    new_message_id = None
    checksums: tuple[int, ...] = ()
    fingerprint = 0  # a stored message is not compared, because a redelivered one has another ``tries``
    if name.startswith(HANDLER_PREFIX):
        name, arguments = name.removeprefix(HANDLER_PREFIX), unpacked_arguments(arguments)
        if key.startswith(STORED_KEY) and arguments[0].tries == 1 and not is_retry:
            new_message_id = arguments[0].id
    elif name in calls and not key.startswith(STORED_KEY):
        checksums, fingerprint = _hashes(type(server), name, arguments, keywords)
    call = OnceCall(name, key, checksums, fingerprint, stamp, new_message_id)
    found = KeptReplies(state.extra_fields).find(name, key)
    run = partial(_run, calls, server, call, arguments, keywords)
    if found[0] is MISSING and GENERATIONS in state.extra_fields and not state.feature(ReplyRows).is_new(key):
        return _answer_after_query(state, call, is_retry, run)
    return _answer(state, call, is_retry, run, found, NO_REPLY_ROWS)


def _hashes(cls: type, name: str, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> tuple[tuple[int, ...], int]:
    """Return the checksums and the fingerprint of a call. Raise a Refusal if its arguments could not be sent."""
    try:
        checksum, fingerprint = hashes_of(cls, name, arguments, keywords)
        if not checksum:
            _check_comparable(name, arguments, keywords)
        as_given = fingerprint and checksum_as_given(arguments, keywords)
    except FrameTooLarge as error:
        raise Refusal(error.with_traceback(None)) from None
    return tuple(filter(None, (as_given, checksum))), fingerprint


def _check_comparable(name: str, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> None:
    """Refuse an argument that cannot be encoded, which only a caller on this node can pass. It has no fingerprint."""
    for place, value in (*enumerate(arguments), *keywords.items()):
        try:
            encode(value)
        except EncodeError as error:
            path = error.path.replace("message", f"the argument {place!r} of {name}()", 1)
            raise Refusal(EncodeError(path, error.problem + NOT_COMPARABLE)) from None


def _answer(state: SavedState, call: OnceCall, is_retry: object, run: Run, found: Found, rows: RowsOfKey) -> Any:
    """Repeat the stored refusal or reply. Else run the method, unless an earlier reply may have been dropped."""
    has_reply = found[0] is not MISSING
    refusal = _stored_refusal(state, call, bool(is_retry) and not has_reply, rows)
    if refusal is None and has_reply:
        _check_reply(call, found)
    is_of_step_retry = is_retry == STEP_RETRY and call.key.startswith(STEP_KEY)
    if is_of_step_retry and (refusal or has_reply) and _may_log(state, call, FROM_STORE):
        log.warning(FROM_STORE, *state.store_key, call.method)
    if refusal is not None:
        raise refusal
    if has_reply:
        if call.new_message_id is not None and _may_log(state, call, ALREADY_HANDLED):
            log.warning(ALREADY_HANDLED, *state.store_key, call.method, call.new_message_id)
        return found[0]
    if is_retry and KeptReplies(state.extra_fields).may_have_dropped(call.stamp):
        raise Refusal(CallTimeout(TOO_LATE, None))
    return run()


def _may_log(state: SavedState, call: OnceCall, text: str) -> bool:
    return state.writer.may_log((state.store_key.kind, call.method, text))


async def _answer_after_query(state: SavedState, call: OnceCall, is_retry: object, run: Run) -> Any:
    rows = await _read_rows(state, call.key)
    reply = _answer(state, call, is_retry, run, rows.find(call.method, call.key), rows)
    return await reply if inspect.iscoroutine(reply) else reply


async def _read_rows(state: SavedState, key: str) -> RowsOfKey:
    """Return the stored rows of a key. If the store cannot have rows at all, give up those that the state names."""
    writer = state.writer
    entries = state.extra_fields
    if writer.stage is not Stage.NO_ROWS or await writer.stages.refresh() is not Stage.NO_ROWS:
        return await state.feature(ReplyRows).read(key)
    problem = NO_TABLES % (*state.store_key, writer.store)
    if writer.stages.may_have_rows:
        raise Refusal(ConfigError(f"{problem}. The call did not run: give this node access to the tables of rows"))
    log.warning("%s: a call that repeats an earlier key may run again", problem)  # its state was imported without them
    generations = Generations.of(entries)
    KeptReplies(entries).record_dropped(max(generations.stamp, generations.previous_stamp))
    del entries[GENERATIONS]
    return RowsOfKey()


def _check_reply(call: OnceCall, found: Found) -> None:
    """Raise a Refusal unless the stored reply can be repeated for this call."""
    reply, record = found
    if type(reply) is Undecoded and reply.error is not None:  # the call ran, but this release lacks the class
        raise Refusal(reply.error)
    if record is None or not (record.fingerprint and call.fingerprint):
        return
    if record.fingerprint == call.fingerprint or record.checksum in call.checksums:
        return
    raise Refusal(KeyReused(call.key, copy_value(reply, may_be_partial=True)))


def _run(
    calls: dict[str, Any], server: Any, call: OnceCall, arguments: tuple[Any, ...], keywords: dict[str, Any]
) -> Any:
    """Call the method, and store its reply or its refusal with its change."""
    state: SavedState = server._saved
    name = call.method
    if name not in calls:
        raise Refusal(NoSuchMethod(type(server).__qualname__, "call", name))
    # Only a reply or a refusal resumes it, so nothing is saved after a crash. For a letter, the inbox has paused it.
    is_letter = state.pause_settling()
    try:
        reply = calls[name](server, *arguments, **keywords)
    except Exception as error:
        _on_raised(server, call, calls[name], error)
        raise
    if inspect.iscoroutine(reply):
        return _keep_later(server, call, calls[name], reply, is_letter, arguments[0] if arguments else None)
    return _keep_reply(state, call, reply, is_letter)


def _stored_refusal(state: SavedState, call: OnceCall, is_retry: bool, rows: RowsOfKey) -> Refusal | None:
    """Return the stored Refusal of an earlier try of this call, or of an earlier run of its step."""
    is_of_step = call.key.startswith(STEP_KEY)
    if not (is_retry or is_of_step):
        return None
    refused, record = KeptReplies(state.extra_fields).find(call.method, call.key + REFUSED)
    if record is None:
        refused, record = rows.find(call.method, call.key + REFUSED)
    if record is not None and (is_of_step or record.stamp == call.stamp):
        return Refusal(failure_error(refused[0], refused[1], current_pid()))
    return None


async def _keep_later(
    server: Any, call: OnceCall, function: Any, handler: Coroutine[Any, Any, Any], is_letter: bool, first: object
) -> Any:
    """As ``_run``, for the coroutine of an async method. ``first`` is the method's first argument."""
    note_handled(first)
    try:
        reply = await handler
    except Exception as error:
        _on_raised(server, call, function, error)
        raise
    return _keep_reply(server._saved, call, reply, is_letter)


def _on_raised(server: Any, call: OnceCall, function: Any, error: Exception) -> None:
    """Handle the exception of a method. It may raise another one in its place."""
    if call.key.startswith(STORED_KEY):
        _refuse_if_full(server, error)
    if isinstance(error, Refusal):
        _keep_refusal(server, call, error)
        if call.key.startswith(STORED_KEY):
            attach_traceback(error)
    elif isinstance(error, TypeError):
        refuse_misfit(server, function, error)


def _refuse_if_full(server: Any, raised: Exception) -> None:
    """Tell the consumer if its message has to wait for room. A change is undone, if necessary by a restart."""
    state: SavedState = server._saved
    error = raised.error if isinstance(raised, Refusal) else raised
    if not (isinstance(error, FULL) and isinstance(state.agenda.refusal_of(raised), FullForNow)):
        return
    if state.has_changed(server) and not state.fields.roll_back_refusals:
        raise ProcessExit(TimerFailed(REFUSAL_LABELS[NoRoom], str(error)))
    state.resume_settling()
    raise Refusal(NoRoom(str(error)))


def refuse_misfit(server: Any, function: Any, error: TypeError) -> None:
    """Raise a Refusal if ``error`` means that the arguments do not fit the method. The server then does not crash."""
    # Without a further frame in the traceback, no code has run. Otherwise a decorator may have changed the server.
    has_run_nothing = error.__traceback__ is not None and error.__traceback__.tb_next is None
    if has_run_nothing or (is_misfit_error(error, function) and not server._saved.has_changed(server)):
        server._saved.resume_settling()
        raise Refusal(error.with_traceback(None)) from None


def _keep_reply(state: SavedState, call: OnceCall, reply: Any, is_letter: bool) -> Any:
    if call.key.startswith(STORED_KEY):
        reply = _keep_stored(state, call, reply)
    elif not isinstance(reply, ServerAction):
        _keep(state, call, reply)
    elif call.key.startswith(STEP_KEY):
        reply = _keep_action(state, call, reply, is_letter)
    else:
        raise UsageError(f"a method that is called with once() must return its reply, not {type(reply).__name__}")
    state.resume_settling()
    return reply


def _keep_action(state: SavedState, call: OnceCall, action: Any, is_letter: bool) -> Any:
    """Store the reply within a ``Reply``, ``Stop`` or other action that a method has returned to a job's step.

    A step adds its key unasked, so the method may return whatever it returns to other callers.
    """
    if is_letter:
        _keep(state, call, None)
    elif isinstance(getattr(state.fields.cls, call.method), CastMethod):  # the server's own job waits for this cast
        _keep(state, call, None)
        return with_reply(action)
    elif isinstance(action, Reply):
        _keep(state, call, action.value)
    elif getattr(action, "has_reply", False):
        _keep(state, call, action.reply)
    else:
        problem = DEFERRED.format(call.method, *state.store_key)
        if _may_log(state, call, DEFERRED):
            log.warning("%s", problem)
        _keep(state, call._replace(key=call.key + REFUSED), failure_code(UsageError(problem), True))
    return action


def _keep_stored(state: SavedState, call: OnceCall, reply: Any) -> Any:
    """Record that a stored message is handled. A deferred reply may still become a failure, so it is refused."""
    if isinstance(reply, NoReply) or (isinstance(reply, Continue) and not reply.has_reply):
        raise UsageError(DEFERRED_FOR_QUEUE.format(call.method))
    _keep(state, call, None)
    return with_reply(reply) if isinstance(reply, ServerAction) else None


def _keep_refusal(server: Any, call: OnceCall, refusal: Refusal) -> None:
    """Store a refusal that followed a change: the program may repeat the call, but an automatic retry must not."""
    state: SavedState = server._saved
    if state.has_changed(server):
        refused = failure_code(refusal.error, True, is_declared=refusal.is_declared)
        _keep(state, call._replace(key=call.key + REFUSED), refused)
    state.resume_settling()


def _keep(state: SavedState, call: OnceCall, reply: Any) -> None:
    """Store a reply as a row, or in the state if the store has no rows."""
    in_state = KeptReplies(state.extra_fields)
    checksum = call.checksums[0] if call.checksums else 0
    record = ReplyRecord(0, hash_of_method(call.method), checksum, call.stamp, call.fingerprint)
    if state.writer.stage is Stage.NO_ROWS and GENERATIONS not in state.extra_fields:
        in_state.record_dropped(in_state.keep(call.method, call.key, record, reply))
    else:
        state.feature(ReplyRows).keep(call.key, record, reply)
        in_state.clear()
