"""Presences: what a replica keeps of them."""

import gc

from zmqcluster.cluster.groups.protocol.presences import Presences
from zmqcluster.ids import Pid

PID = Pid("a@host", 1, 7)


def test_view_is_hidden_from_the_collector_also_after_an_update() -> None:
    presences = Presences(Pid("a@host", 1, 1))
    presences.track("room", "ada", PID, {"devices": ["phone"]})
    presences.update("room", "ada", PID, lambda meta: {**meta, "status": "away"})
    entries = presences.view["room"]["ada"]
    assert entries[PID].meta == {"devices": ["phone"], "status": "away"}
    assert not gc.is_tracked(entries) and not gc.is_tracked(entries[PID])
