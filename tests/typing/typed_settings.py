"""Settings and callbacks of a server class, and servers that use the name of a setting for something else."""

from typing import ClassVar

import zmqcluster as zc


class Order(zc.GenServer, durable="typed orders"):
    version = 2
    sleep_after_s = 60
    mailbox_bound = "many"  # E: Incompatible types in assignment
    reminders: int = 0

    def handle_info(self, alarm: zc.Alarm) -> None:
        super().handle_info(alarm)

    async def handle_call(self, question: str, _: zc.Call) -> None: ...
    def handle_undelivered(self, letter: zc.Undelivered) -> None: ...
    def handle_job_ended(self, ended: zc.JobInfo) -> None: ...
    def code_change(self, old: int, saved: dict[str, int]) -> None: ...
    def terminate(self) -> None: ...  # E: Signature of "terminate" incompatible


class Annotated(zc.GenServer):
    version: ClassVar[int] = 2
    sleep_after_s: ClassVar[float] = 60


class WithAttribute(zc.GenServer):
    version: str = "a"


class WithAssignment(zc.GenServer):
    def init(self) -> None:
        self.version = "a"


class WithMethod(zc.GenServer):
    @zc.call
    def version(self) -> str:
        return "a"


class WithPlainMethod(zc.GenServer):
    def version(self) -> str:
        return "a"
