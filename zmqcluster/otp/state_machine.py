"""StateMachine: a server that handles events according to its state. States are methods.

    event ──> the method of the state ──> Keep(*actions)            stay; returning None is Keep()
                                      ├─> Next(self.open, *actions) change the state
                                      ├─> Repeat(*actions)          stay, and enter the state again
                                      └─> Stop(reason), or StopAndReply(reason, *answers)

    class Door(StateMachine):
        def initial(self, code: str) -> State:
            self.code = code
            return self.locked

        def locked(self, event: Event) -> Result:
            match event:
                case Told(code) if code == self.code:
                    return Next(self.open, Timeout(10.0))
            return None

A class that defines ``handle_event(event, state)`` has one method for all states. Then states are values of any type:
``Next(("open", visitors))``. They are compared with ``==`` and by type.

Order of events: inserted by an action, postponed before the state changed, zero timeouts, the mailbox.
A reply commits the state of a durable machine. Such a machine therefore answers when the inserted events are done.

Postponed events have left the mailbox, so they need a bound of their own. Above ``POSTPONED_PERCENT`` of the node's
budget for mailboxes, a further call fails with ``MailboxFull``, and a further cast or message is dropped. Both are
reported. As in a mailbox, signals, alarms and timeouts are never dropped. For the dropped broadcasts of each
subscription, one ``Lagged`` follows the events that were kept.

Source: OTP gen_statem, callback modes state_functions and handle_event_function.
"""

import asyncio
import inspect
import logging
from collections import deque
from typing import Any, ClassVar

from zmqcluster.core import (
    Call,
    Continue,
    Down,
    Exit,
    Gap,
    Ignore,
    NoReply,
    ServerAction,
    Stop,
    UndroppableMessage,
    copy_value,
    current_scheduler,
    keep_origins,
    message_bytes,
    taken_origin,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, MailboxFull, Refusal, UsageError
from zmqcluster.native.brief_text import outline
from zmqcluster.otp.gen_server import GenServer, reply
from zmqcluster.otp.server.callback_arguments import Alarm
from zmqcluster.otp.server.callbacks import apply_action, end_with_error, maybe_await
from zmqcluster.otp.server.server_classes import attributes_of, callback
from zmqcluster.otp.state_machine_events import (
    Action,
    Answer,
    Called,
    Elapsed,
    Entered,
    Event,
    Insert,
    Internal,
    Keep,
    Next,
    Postpone,
    Received,
    Repeat,
    Result,
    State,
    StateTimers,
    StopAndReply,
    Timeout,
    TimeoutFired,
    Told,
)
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.subscribers import Lagged, Subscription, gap_notice
from zmqcluster.support.constants import STATE_BYTES_MAX

__all__ = [
    "Answer",
    "Called",
    "Elapsed",
    "Entered",
    "Event",
    "Insert",
    "Internal",
    "Keep",
    "Next",
    "Postpone",
    "Received",
    "Repeat",
    "Result",
    "State",
    "StateMachine",
    "StopAndReply",
    "Timeout",
    "Told",
]

NO_REPLY = NoReply()
_log = logging.getLogger("zmqcluster.gen_server")

EVENTS_MAX = 16  # handled before other processes run, because a chain of inserted events may be endless

POSTPONED_PERCENT = 80  # the same limit as for one mailbox
SAVED_BYTES_MAX = STATE_BYTES_MAX // 2  # for the postponed casts that a durable machine saves in its state
EVENT_BYTES, CALL_BYTES = 56, 256  # overhead in addition to the request

UNDROPPABLE = (Exit, Down, Alarm, UndroppableMessage)


class StateMachine(GenServer):
    """The base class of servers whose current state decides how a message is handled.

    Each state is a plain or async method that gets an event and returns what happens next, such as ``Next(self.open)``,
    or None to stay in the state. The attributes of ``self`` hold the machine's data. Import the events and actions from
    ``zmqcluster.otp.state_machine``.

    Example::

        class Door(zc.StateMachine):
            def initial(self, code: str) -> State:
                self.code = code
                return self.locked

            def locked(self, event: Event) -> Result:
                return Next(self.open, Timeout(10.0)) if event == Told(self.code) else None

            def open(self, event: Event) -> Result:
                return Next(self.locked) if isinstance(event, Elapsed) else None

    Attributes:
        state_enter: If True, a state's method also gets an event each time that the state is entered. Defaults to
            False.
    """

    __slots__ = ("__answers", "__event", "__postponed", "__queue", "__saved_events", "__timers")  # all others are data

    state_enter: ClassVar[bool] = False

    _state: Any  # the current state: the name of its method, or a value. A durable machine saves it as a field

    def __init_subclass__(cls, **keywords: Any) -> None:
        if cls._has_jobs:  # jobs are saved with a timeout that wakes their server, and a machine would handle it
            raise ConfigError(f"{cls.__qualname__} is a StateMachine, which cannot have a job: give it to a GenServer")
        super().__init_subclass__(**keywords)
        for name, value in vars(cls).items():
            if _is_hiding_state(name, value):  # not an error: a supervisor can run a machine whose ``start`` is a state
                _log.warning("the state %s.%s hides StateMachine.%s: give it another name", cls.__name__, name, name)

    def initial(self, *arguments: Any, **keywords: Any) -> Any:
        """Override this method to set up the machine's data and to choose its first state.

        A durable machine calls it at each start, after its attributes are loaded. The result then applies only if no
        state was saved. Otherwise the machine resumes in the saved state.

        Args:
            *arguments: The positional arguments of ``start``.
            **keywords: The keyword arguments of ``start``.
        Returns:
            The first state, ``Next(state, *actions)``, ``Ignore()`` or ``Stop(reason)``.
        """
        raise NotImplementedError(f"{type(self).__name__} has no initial()")

    @callback
    def handle_event(self, event: Event, state: Any) -> Any:
        """Handle one event. By default this calls the method of the current state.

        Override it to handle all states in one method. States can then be values of any type.

        Args:
            event: The event, such as ``Called``, ``Told`` or ``Elapsed``.
            state: The current state.
        Returns:
            ``Next``, ``Keep``, ``Repeat``, ``Stop`` or ``StopAndReply``. None keeps the state.
        """
        return getattr(self, state)(event)

    @callback
    def code_change(self, old_version: Any, extra: Any) -> Any:
        """Override this method to migrate the data of an older version of the class. Return ``Next(state)`` to change
        the state too.

        Args:
            old_version: The ``version`` with which a durable state was saved, or the ``old_version`` that was passed to
                ``sys.change_code``.
            extra: The ``extra`` that was passed to ``sys.change_code``. Otherwise None.
        """

    # --- callbacks of GenServer: each message becomes an event
    async def init(self, *arguments: Any, **keywords: Any) -> Any:
        self.__queue: deque[Event | TimeoutFired | list[Answer]] = deque()
        self.__answers: list[Answer] | None = None  # also queued, behind the inserted events that they wait for
        self.__postponed = PostponedEvents(type(self).__name__, is_saved=self._durable is not None)
        self.__saved_events = None if self._durable is None else self._durable.events_of(self)
        self.__event: Event | None = None  # the event being handled
        self.__timers = StateTimers() if self._durable is None else self._durable.timers_of(self)
        if not callable(self.initial):
            name = type(self).__name__
            raise ConfigError(f"{name}.initial is {self.initial!r}: write def initial(self): return self.<first state>")
        has_state = "_state" in vars(self)
        first = await maybe_await(self.initial(*arguments, **keywords))
        if isinstance(first, Stop | Ignore):
            return first
        if "_state" in vars(self) and not has_state:
            _log.warning("%s: self._state is the state of the machine, and replaces yours", type(self).__name__)
        if has_state:  # an earlier process has already entered the saved state
            self.__check_state()
            for state, event in self.__saved_events.resume() if self.__saved_events is not None else ():
                if _is_other_state(state, self._state) or not self.__postponed.add(event):
                    self.__queue.append(event)
            self.__queue.extend(self.__timers.resume())
            return Continue(None)
        result = first if isinstance(first, Next) else Next(first)
        self._state = self.__state_of(result)
        if self._durable is None:
            return Continue(result.actions)
        return await self.__begin(result.actions) or Continue(None)  # the machine is saved after entering its state

    async def _change_code(self, old_version: Any, extra: Any) -> None:
        result = await maybe_await(self.code_change(old_version, extra))
        if isinstance(result, Next) and not result.actions:
            self._state = self.__state_of(result)
        elif result is not None:
            raise UsageError(f"code_change returns None or Next(state), not {outline(result)}")
        elif "_state" in vars(self):
            self.__check_state()

    def __check_state(self) -> None:
        """Raise UsageError if the current state, which an older class has chosen, has no method."""
        if self.__has_methods and not callable(getattr(self, str(self._state), None)):
            name, version = type(self).__name__, "" if self._durable is None else ", and raise its version"
            raise UsageError(f"{name} has no state {self._state!r}: return Next(state) from code_change{version}")

    def _may_sleep(self) -> bool:
        return not self.__postponed.events and super()._may_sleep()

    async def _init_again(self) -> Any:
        first = await maybe_await(self.initial())
        return first if isinstance(first, Stop | Ignore) else Continue(None)  # to handle the remaining events

    @property
    def __has_methods(self) -> bool:
        """Whether states are methods."""
        return type(self).handle_event is StateMachine.handle_event

    async def handle_continue(self, value: tuple[Action, ...] | None) -> Stop | None:
        """Enter the first state, unless ``init`` has done so, and handle events."""
        stop = None if value is None else await self.__begin(value)
        return stop or await self.__run()

    async def __begin(self, actions: tuple[Action, ...]) -> Stop | None:
        """Enter the first state."""
        for action in actions:
            if isinstance(action, Postpone):
                raise UsageError("there is no event to postpone at the start")
        self.__insert(actions)
        self.__set_timers(actions)
        return await self.__enter(None)

    async def handle_call(self, request: Any, caller: Call) -> Stop | NoReply:
        return await self.__enqueue(Called(request, caller)) or NO_REPLY

    async def handle_cast(self, request: Any) -> Stop | None:
        return await self.__enqueue(Told(request))

    async def handle_info(self, message: Any) -> Stop | None:
        if self._durable is not None and isinstance(message, Alarm):
            self._durable.postpone_alarm(self, message)
        if isinstance(message, TimeoutFired):
            return await self.__enqueue(message)
        return await self.__enqueue(self.__postponed.receive(message))

    async def __enqueue(self, event: Event | TimeoutFired) -> Stop | None:
        """Add the event and handle the queue."""
        self.__queue.append(event)
        return await self.__run()

    async def __run(self) -> Stop | None:
        """Handle events until the queue is empty. An alarm stays saved until then, and while it is postponed."""
        count, stop, durable = 0, None, self._durable
        handled_alarms: list[Alarm] = []
        while self.__queue and stop is None:
            count += 1
            if count % EVENTS_MAX == 0:
                await asyncio.sleep(0)
            if durable is not None and self.__answers is None and durable.is_restarting(self):
                break
            event = self.__queue.popleft()
            if isinstance(event, list):
                self.__release_answers()
                continue
            timer = event.name if isinstance(event, TimeoutFired) else None
            found = self.__timers.find(event) if isinstance(event, TimeoutFired) else event
            if found is None:
                continue
            if timer is not None and durable is not None and not await durable.admit_timeout(self, timer):
                continue
            if timer != "event":
                self.__timers.cancel("event")
            self.__event = found
            if self.__saved_events is not None and self.__answers is None:
                self.__saved_events.on_event(found)
            result = await self.__call_state(found)
            if timer is not None:
                self.__timers.cancel(timer)  # not earlier: a durable machine that exits in between gets the event again
            if isinstance(found, Received) and isinstance(found.message, Alarm) and not _postpones(result):
                handled_alarms.append(found.message)
            stop = await self.__apply(found, result)
        if self._durable is not None:
            for alarm in handled_alarms:
                self._durable.release_alarm(self, alarm)
        self.__release_answers()
        if stop is None:
            self.__event = None
        return stop

    @staticmethod
    async def _on_action(server: Any, message: Any, action: ServerAction) -> None:
        """The caller that gets the reply of a ``Stop`` is that of the event, which may have come before ``message``."""
        event = server.__event
        await apply_action(server, event.caller if isinstance(event, Called) else message, action)

    @staticmethod
    async def _on_exception(server: Any, message: Any, error: BaseException) -> None:
        event = server.__event
        if server.__saved_events is not None:
            server.__saved_events.on_failed()
        await end_with_error(server, event.caller if isinstance(event, Called) else event or message, error)

    async def __call_state(self, event: Event) -> Keep | Stop:
        if self._durable is not None and self._durable.roll_back_refusals and isinstance(event, Called):
            self._durable.settle(self)  # refusing a postponed call must not undo the events before it
        try:
            result = await maybe_await(self.handle_event(event, self._state))
        except Refusal as refusal:
            if not isinstance(event, Called):
                raise UsageError(f"only a call can be refused, not {outline(event)}") from refusal
            return Keep(Answer(event.caller, refusal))
        if result is None:
            return Keep()
        if isinstance(result, StopAndReply):
            self.__send_answers(result.actions)
            return Stop(result.reason)
        if not isinstance(result, Keep | Stop):
            name = getattr(result, "__name__", "")
            hint = f": write Next(self.{name})" if name and getattr(self, name, None) == result else ""
            hint = f": write Keep({outline(result)}(...))" if isinstance(result, Action) else hint
            returned = f"state {self._state!r} returned {outline(result)}"
            raise UsageError(f"{returned}, not Keep, Next, Repeat, Stop or None{hint}")
        return result

    def format_status(self) -> Any:
        data = attributes_of(self)
        return {"state": data.pop("_state", None), "data": data, "postponed": list(self.__postponed.events)}

    # --- transitions
    async def __apply(self, event: Event, result: Keep | Stop) -> Stop | None:
        """Do what the state returned: replies, postponing, the change of state, inserted events, timeouts.

        A durable machine replies last, after it has entered the new state, so the reply waits until that is committed.
        """
        if self._durable is None and isinstance(result, Keep):
            self.__send_answers(result.actions)
        self.__finish(event, is_postponed=_postpones(result))
        if isinstance(result, Stop):
            return result
        previous = self._state
        if isinstance(result, Next):
            self._state = self.__state_of(result)
        has_changed = _is_other_state(self._state, previous)
        if has_changed:
            self.__timers.cancel("state")
            self.__queue.extendleft(reversed(self.__postponed.take()))
        self.__insert(result.actions)
        self.__set_timers(result.actions)
        stop = await self.__enter(previous) if has_changed or isinstance(result, Repeat) else None
        if self._durable is not None:
            self.__send_answers(result.actions)
        return stop

    def __finish(self, event: Event, *, is_postponed: bool) -> None:
        is_kept = is_postponed and self.__postponed.add(event)
        if not is_kept:
            self.__postponed.forget(event)
        if self.__saved_events is None:
            return
        if is_kept:
            self.__saved_events.add(event, self._state)
        else:
            self.__saved_events.remove(event)

    async def __enter(self, previous: Any) -> Stop | None:
        if not self.state_enter:
            return None
        result = await self.__call_state(Entered(previous))
        if isinstance(result, Stop):
            return result
        if type(result) is not Keep or any(isinstance(action, Postpone | Insert) for action in result.actions):
            raise UsageError(f"entering {self._state!r} may only answer and set timeouts")
        self.__set_timers(result.actions)
        self.__send_answers(result.actions)
        return None

    def __send_answers(self, actions: tuple[Action, ...]) -> None:
        for action in actions:
            if not isinstance(action, Answer):
                continue
            if self.__answers is None or isinstance(action.value, Refusal):  # a refusal undoes only its own event
                reply(action.caller, action.value)
            else:
                self.__answers.append(Answer(action.caller, copy_value(action.value)))

    def __release_answers(self) -> None:
        answers, self.__answers = self.__answers, None
        if answers:
            self.__send_answers(tuple(answers))

    def __insert(self, actions: tuple[Action, ...]) -> None:
        inserted = [action.content for action in actions if isinstance(action, Insert)]
        if inserted and self._durable is not None and self.__answers is None:
            self.__answers = []
            self.__queue.appendleft(self.__answers)
        for content in reversed(inserted):
            self.__queue.appendleft(content if isinstance(content, Event) else Internal(content))

    def __set_timers(self, actions: tuple[Action, ...]) -> None:
        for action in actions:
            if isinstance(action, Timeout):
                fired = self.__timers.set(action)
                if fired is not None:
                    self.__queue.append(fired)

    def __state_of(self, result: Next) -> Any:
        if not self.__has_methods:
            return result.state
        name = getattr(result.state, "__name__", "")
        if not name or getattr(self, name, None) != result.state:
            raise UsageError(f"{result.state!r} is not a state of {type(self).__name__}: give one of its methods")
        return name


def _is_other_state(one: object, other: object) -> bool:
    return type(one) is not type(other) or one != other


def _postpones(result: Keep | Stop) -> bool:
    return isinstance(result, Keep) and any(isinstance(action, Postpone) for action in result.actions)


def _is_hiding_state(name: str, method: object) -> bool:
    """Return whether ``method`` is a state that hides an attribute of StateMachine, rather than overriding it."""
    if name.startswith(("_", "handle_")) or name == "initial" or not hasattr(StateMachine, name):
        return False
    if not inspect.isfunction(method) or method.__code__.co_argcount != 2:
        return False
    is_callback = inspect.isfunction(inspect.getattr_static(StateMachine, name))  # ``start`` and ``pid`` are not
    return not is_callback or method.__code__.co_varnames[1].lstrip("_") == "event"


# --- postponed events


class PostponedEvents:
    """The postponed events of one machine of the class ``subject``, the oldest first."""

    __slots__ = ("_is_saved", "_losses", "_origins", "_saved_bytes", "_size_bytes", "_subject", "events")

    def __init__(self, subject: str, *, is_saved: bool = False) -> None:
        self.events: list[Event] = []
        self._subject = subject
        self._is_saved = is_saved
        self._size_bytes = 0
        self._saved_bytes = 0  # the size of the casts, if the machine saves them
        self._origins: dict[int, Subscription] = {}  # by the id of an event that is not handled yet
        self._losses: dict[Subscription, int] = {}
        keep_origins()

    def receive(self, message: object) -> Received:
        """Return the event for the message that the machine has just taken from its mailbox."""
        return self._event_of(message, taken_origin())

    def forget(self, event: Event) -> None:
        """Call this when ``event`` was handled, and not postponed."""
        self._origins.pop(id(event), None)

    def add(self, event: Event) -> bool:
        """Keep ``event``, or refuse it if too much is postponed already. Return whether it is kept."""
        scheduler = current_scheduler()
        size_bytes = _droppable_bytes(event)
        is_full = self._size_bytes * 100 > scheduler.mailbox_bytes_max * POSTPONED_PERCENT
        if self._is_saved and isinstance(event, Told):
            is_full = is_full or self._saved_bytes + size_bytes > SAVED_BYTES_MAX
            self._saved_bytes += 0 if is_full else size_bytes
        if is_full and id(event) in self._origins:
            self._count_loss(event)
        elif not is_full or not size_bytes:
            self.events.append(event)
            self._size_bytes += size_bytes
            return True
        else:
            report_overload(scheduler, "mailbox_full", self._subject)
            if isinstance(event, Called):
                event.caller.fail(MailboxFull(current_pid(), len(self.events)))
        return False

    def take(self) -> list[Event]:
        """Remove and return all events."""
        events = self.events
        for subscription, count in self._losses.items():
            events.append(self._event_of(gap_notice(subscription, Gap(count, "slow")), subscription))
        self.events = []
        self._size_bytes = self._saved_bytes = 0
        self._losses.clear()
        return events

    def _event_of(self, message: object, origin: Subscription | None) -> Received:
        event = Received(message)
        if origin is not None:
            self._origins[id(event)] = origin
        return event

    def _count_loss(self, event: Event) -> None:
        """Count a broadcast as lost. A ``Lagged`` that is postponed again becomes a part of the next one."""
        subscription = self._origins.pop(id(event))
        lagged = _lagged_in(event)
        if lagged is None:
            count = 1
            report_overload(current_scheduler(), "mailbox_full", self._subject)
        else:
            count = lagged.count
        self._losses[subscription] = self._losses.get(subscription, 0) + count


def _lagged_in(event: Event) -> Lagged | None:
    match event:
        case Received(Lagged() as lagged) | Received(tuple((str(), Lagged() as lagged))):
            return lagged
    return None


def _droppable_bytes(event: Event) -> int:
    """Return the memory of an event that another process has sent; 0 for one that must not be dropped."""
    if isinstance(event, Called):
        return CALL_BYTES + message_bytes(event.request)
    if isinstance(event, Told):
        return EVENT_BYTES + message_bytes(event.request)
    if isinstance(event, Received) and not isinstance(event.message, UNDROPPABLE) and _lagged_in(event) is None:
        return EVENT_BYTES + message_bytes(event.message)
    return 0
