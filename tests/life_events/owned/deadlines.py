"""``forget_after_s`` changes no promise of a worker with an alarm, and then deletes it: docs/workers/workers.md."""

import zmqcluster as zc
from tests.life_events.life import KEY, LATE_S
from tests.life_events.owned.alarms import Alarms
from tests.life_events.row import Release
from zmqcluster.stores.store import Key

PERIOD_S = 100  # longer than a cell runs after its last change


class Deadlines(Alarms):
    def define(self, release: Release) -> type[zc.GenServer]:
        self.life.Owner.forget_after_s = None if release is Release.LACKING else PERIOD_S
        return super().define(release)

    def check_afterwards(self) -> None:
        life = self.life

        def is_forgotten() -> bool:
            (saved,) = life.ask(lambda: life.store.load([Key(self.kind, KEY)]), on=life.cluster.running[0])
            return saved.state is None

        life.cluster.eventually(is_forgotten, 2 * (PERIOD_S + LATE_S) * 1000, step_ms=5_000)
