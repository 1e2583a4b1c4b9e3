"""Table of the children of a supervisor."""

import zmqcluster as zc
from zmqcluster.otp.supervision.child_table import ChildTable


class Worker(zc.GenServer):
    """A server without methods."""


def test_child_table_finds_entries_by_pid_exactly_while_they_run() -> None:
    children = ChildTable()
    entries = [children.add(zc.ChildSpec(id, Worker)) for id in "abc"]
    pids = [zc.Pid("a@h", 1, number) for number in range(3)]
    for entry, pid in zip(entries, pids, strict=True):
        children.set_running(entry, pid, now_s=0.0)
    assert [children.find_pid(pid) for pid in pids] == entries
    assert children.set_ended(entries[1]) == pids[1]
    assert children.set_ended(entries[1]) is None
    assert children.find_pid(pids[1]) is None
    groups = {
        strategy: children.restart_group(entries[1], strategy)
        for strategy in ("one_for_one", "rest_for_one", "one_for_all")
    }
    assert groups == {"one_for_one": entries[1:2], "rest_for_one": entries[1:], "one_for_all": entries}
    children.remove(entries[1])
    assert (len(children), list(children), children.find("b")) == (2, [entries[0], entries[2]], None)
