"""The launcher's event loop: it tells ``Supervision`` of exits, signals, reports and time, and performs the effects."""

import asyncio
import signal
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress

from zmqcluster.program.settings import find_settings
from zmqcluster.runtime.lifecycle.shutdown import SHUTDOWN_S
from zmqcluster.support.system.sessions import members_of
from zmqcluster.support.up_channel import ChannelEvent, UpChannel
from zmqcluster.tools.launcher.program_run import STOP_SIGNALS, Guardian, ProgramRun, ProgramSpec
from zmqcluster.tools.launcher.protocol.supervision import (
    DrainProgram,
    KillProgram,
    LaunchEffect,
    LaunchPolicy,
    ProgramNote,
    StartProgram,
    Supervision,
    TerminateProgram,
)
from zmqcluster.tools.launcher.source_files import changed_files

EXIT_S = 5.0  # for the interpreter to exit, after a program has used all of its ``shutdown_s``
STOP_S_MAX = 7 * 86_400.0  # in place of an infinite ``shutdown_s``
STOP_POLL_MS = 100  # no signal tells of the end of a grandchild
CHANNEL_POLL_MS = 25  # in a job
CANNOT_EXECUTE = 126  # as in a shell


def stop_time_ms() -> int:
    """Return how long a program may take to stop. Raises ConfigError if the settings are invalid."""
    setting = find_settings().get("shutdown_s")
    shutdown_s: float = setting.value if setting else SHUTDOWN_S
    return round(1000 * min(shutdown_s + EXIT_S, STOP_S_MAX))


def _now_ms() -> int:
    return time.monotonic_ns() // 1_000_000


class Launcher:
    """Supervises the programs of ``stages``, and passes each line for the user to ``report``."""

    def __init__(
        self,
        stages: Sequence[Sequence[ProgramSpec]],
        policy: LaunchPolicy,
        guardian: Guardian,
        report: Callable[[ProgramNote], None],
        channel: UpChannel | None = None,
    ) -> None:
        self.supervision = Supervision([[spec.name for spec in stage] for stage in stages], policy)
        self.was_signalled = False
        self._specs = {spec.name: spec for stage in stages for spec in stage}
        self._reloads = policy.reloads
        self._is_job = bool(policy.until)
        self._channel = channel
        self._guardian = guardian
        self._report = report
        self._running: dict[str, ProgramRun] = {}
        self._exited: dict[str, ProgramRun] = {}  # their main process has exited, and others may be left
        self._woken = asyncio.Event()

    async def run(self) -> None:
        """Return when all programs have ended. Run it in the main thread, in an event loop of its own."""
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGCHLD, self._woken.set)
        for number in STOP_SIGNALS:
            is_nohup = number == signal.SIGHUP and signal.getsignal(number) == signal.SIG_IGN
            if not is_nohup:
                loop.add_signal_handler(number, self._on_signal, number)
        async with asyncio.TaskGroup() as tasks:
            watcher = tasks.create_task(self._watch(changed_files())) if self._reloads else None
            self._perform(self.supervision.on_start(_now_ms()))
            while not self.supervision.is_over:
                await self._sleep()
                self._collect_reports()
                self._collect_exits()
                self._continue_stops()
                self._perform(self.supervision.on_tick(_now_ms()))
            if watcher is not None:
                watcher.cancel()
        self._collect_reports()

    def stop(self) -> None:
        """Begin the ordered stop."""
        self._perform(self.supervision.on_stop(_now_ms()))

    def _on_signal(self, number: int) -> None:
        self.was_signalled = True
        if number == signal.SIGHUP:  # a terminal that closes may send it twice
            self.stop()
        else:
            self._perform(self.supervision.on_signal(number, _now_ms()))

    async def _watch(self, changes: AsyncIterator[str]) -> None:
        async for path in changes:
            self._perform(self.supervision.on_change(path, _now_ms()))

    async def _sleep(self) -> None:
        due_ms = self.supervision.deadline_ms()
        if self._is_job or self._stopping():
            due_ms = _now_ms() + (CHANNEL_POLL_MS if self._is_job else STOP_POLL_MS)
        with suppress(TimeoutError):
            async with asyncio.timeout(None if due_ms is None else (due_ms - _now_ms()) / 1000):
                await self._woken.wait()
        self._woken.clear()

    def _collect_reports(self) -> None:
        for name, event, key in [] if self._channel is None else self._channel.read():
            if event == ChannelEvent.IMPORTED and name in self._running and key.isdecimal():
                self._running[name].add_importer(int(key))
            self._perform(self.supervision.on_report(name, event, key, _now_ms()))

    def _collect_exits(self) -> None:
        for name, run in list(self._running.items()):
            if (code := run.poll()) is not None:
                self._exited[name] = self._running.pop(name)
                self._perform(self.supervision.on_exit(name, code, _now_ms()))

    def _stopping(self) -> dict[str, ProgramRun]:
        return {name: run for name, run in (self._running | self._exited).items() if run.is_stopping}

    def _continue_stops(self) -> None:
        stopping = self._stopping()
        sessions = members_of({run.pid for run in stopping.values()}) if stopping else {}
        for name, run in stopping.items():
            if not run.continue_stop(sessions[run.pid]) and name in self._exited:
                del self._exited[name]
                self._guardian.watch(name, None)
                self._perform(self.supervision.on_gone(name, _now_ms()))

    def _perform(self, effects: Sequence[LaunchEffect]) -> None:
        unstarted = []
        for effect in effects:
            match effect:
                case StartProgram(name):
                    if not self._start(name):
                        unstarted.append(name)
                case DrainProgram(name):
                    assert self._channel is not None
                    self._channel.write(name, ChannelEvent.DRAIN)
                case TerminateProgram(name):
                    (self._running.get(name) or self._exited[name]).terminate()
                case KillProgram(name):
                    (self._running.get(name) or self._exited[name]).kill()
                case ProgramNote():
                    self._report(effect)
        for name in unstarted:
            self.supervision.on_exit(name, CANNOT_EXECUTE, _now_ms())  # it has no process to terminate
        for name in unstarted:
            self._perform(self.supervision.on_gone(name, _now_ms()))
        if effects or self.supervision.is_over:
            self._woken.set()  # the next deadline may have changed

    def _start(self, name: str) -> bool:
        try:
            run = self._running[name] = ProgramRun(self._specs[name], self._guardian)
        except OSError as error:
            self._guardian.watch(name, None)
            self._report(ProgramNote(name, f"cannot be started: {error}", is_failure=True))
            return False
        self._report(ProgramNote(name, f"started with pid {run.pid}"))
        return True
