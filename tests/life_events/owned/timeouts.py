"""The timeout of a StateMachine is saved with its state, and retried as an alarm is: docs/servers/state-machine.md.

Seen: the state in which the machine ends.
"""

import zmqcluster as zc
from tests.life_events.promises import BOTH, NOTHING, Between, Fate, NotApplicable, Outcome
from tests.life_events.row import Release, Row
from zmqcluster.otp.state_machine import Elapsed, Event, Next, Received, Result, State, Timeout


class Timeouts(Row):
    is_retried = True
    starts_without_handler = False
    promises = {
        Fate.UNHARMED | Fate.STOPPED | Fate.IMPORTED | Fate.LOST: Outcome(BOTH, 1, "done"),
        Fate.STOPPED_IN_COMMIT | Fate.LOST_IN_COMMIT: Outcome(BOTH, 1, "done"),
        Fate.MOVED_IN_HANDLER | Fate.STOPPED_IN_HANDLER: Outcome(BOTH, 1, "done"),
        Fate.LOST_IN_HANDLER | Fate.RESTORED: Outcome(BOTH, 2, "done"),
        Fate.DOUBLED | Fate.DOUBLED_IN_HANDLER: Outcome(BOTH, Between(1, 3), "done"),
        Fate.CONTESTED: Outcome(BOTH, Between(1, 12), "done"),
        Fate.FORGOTTEN | Fate.FORGOTTEN_UNREACHABLE | Fate.FORGOTTEN_BY_COMMAND: Outcome(NOTHING, 0, "new"),
        Fate.FORGOTTEN_IN_HANDLER: Outcome(NOTHING, 1, "new"),
        Fate.METHOD_MISSING: Outcome(BOTH, 1, "done"),
        Fate.METHOD_CHANGED: NotApplicable("no release can choose other arguments for a state"),
        Fate.RAISED: Outcome(BOTH, 4, "done"),
        Fate.KILLED_ITS_NODE: Outcome(BOTH, Between(3, 13), "done"),
    }

    def define(self, release: Release) -> type[zc.GenServer]:
        life = self.life

        class Worker(life.Owner, zc.StateMachine, durable=self.kind):
            items: list[str] = []

            def initial(self) -> State:
                return self.new

            def new(self, event: Event) -> Result:
                assert event == Received("plan")
                self.items.append("first")
                return Next(self.waiting, Timeout(life.left_s))

            if release is Release.CURRENT:

                async def waiting(self, event: Event) -> Result:
                    assert isinstance(event, Elapsed)
                    self.items.append("second")
                    await life.work()
                    return Next(self.done)

            def done(self, event: Event) -> Result:
                self.items.append(f"unexpected {event}")

            @zc.call
            def plan(self) -> None:
                zc.send(zc.self(), "plan")

            @zc.call(read_only=True)
            def state_name(self) -> str:
                return self.format_status()["state"]

            @zc.call(read_only=True)
            def read(self) -> list[str]:
                return self.items

        return Worker

    async def begin(self) -> None:
        await self.life.worker.plan()

    async def observe(self) -> object:
        return await self.life.worker.state_name()
