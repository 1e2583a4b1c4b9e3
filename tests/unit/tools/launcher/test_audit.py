"""The losses of a job that follow from the reports of several programs."""

import pytest

from zmqcluster.tools.launcher.protocol.audit import LossAudit

LATE, KILLED = "subscribed too late", "lost a process"
UNCONNECTED = "received nothing"
EARLY = "still publishing to them"
LEFT = "w1 subscribing rows,{0}; w1 reading 7.1; w1 left 7.1,5.0; w1 closed 7.1"
SKIPPED = "w1 imported 7; w1 skipped"


@pytest.mark.parametrize(
    ("history", "problem"),
    [
        (f"{SKIPPED}; read published rows.a; w1 subscribing rows.%2A,; w1 ready", LATE),
        (f"{SKIPPED}; read published rows", LATE),
        (f"{SKIPPED}; w2 subscribing rows,; read published rows; w1 subscribing rows,; w1 ready", LATE),
        (f"{SKIPPED}; w1 subscribing rows,; w1 ready; read published rows", None),
        (f"{SKIPPED}; read published status; w1 subscribing rows,; w1 ready", None),
        (f"{SKIPPED}; w2 published rows; write published rows; w1 subscribing rows,; w1 ready", None),
        (f"{SKIPPED}; w2 subscribing rows,q; read published rows; w1 subscribing rows,q; w1 ready", None),
        (f"{SKIPPED}; write subscribing rows,; read published rows", None),  # w1 only publishes
        ("w1 skipped; read published status", None),  # w1 is a database server
        ("w1 ready; read published rows; w1 subscribing rows,", LATE),  # it was ready through a service
        ("w1 subscribing rows,; read published rows; w1 failed; w1 subscribing rows,", None),  # it was restarted
        ("w1 reading 7.1; w1 finished", KILLED),
        ("w1 reading 7.1; w1 closed 7.1; w1 finished", None),
        ("read published rows; w1 starved rows,; w2 received rows,", UNCONNECTED),
        ("read published rows.a; w1 starved rows.%2A,q; w2 received rows.a,other", UNCONNECTED),
        ("read published rows.a; w1 starved rows.%2A,q; w2 received rows.a,q", None),
        ("read published rows; w1 received rows,; w1 starved rows,", None),  # it has subscribed again
        ("read published status; write published rows; w1 starved rows,", None),
        ("read published rows; w1 subscribing rows,; w1 starved rows,", LATE),
        ("read published rows; w1 failed; w1 starved rows,", None),
        (f"{LEFT.format('')}; read last_published rows,5.1", EARLY),
        (f"{LEFT.format('q')}; w2 subscribing rows,other; w2 reading 8.1; read last_published rows,5.1", EARLY),
        (f"{LEFT.format('')}; read last_published rows,4.9; read last_published status,5.1", None),
        (f"{LEFT.format('')}; w2 last_published rows,5.1; write last_published rows,5.1", None),
        (f"{LEFT.format('')}; w1 reading 7.2; read last_published rows,5.1", None),  # another Bus has stayed
        (f"{LEFT.format('q')}; w2 subscribing rows,q; w2 reading 8.1; read last_published rows,5.1", None),
        (f"{LEFT.format('').replace('w1', 'write')}; read last_published rows,5.1", None),  # it ends the job
        ("w1 lost nonsense; stranger lost gap", None),
    ],
)
def test_history_of_reports(history, problem):
    audit = LossAudit([["read"], ["w1", "w2"], ["write"]], until={"write"})
    for name, event, *key in map(str.split, history.split(";")):
        if event in ("skipped", "finished", "failed"):
            getattr(audit, f"on_{event}")(name)
        else:
            audit.on_report(name, event, "".join(key))
    assert [problem in line and line.endswith(": w1") for line in audit.problems()] == [True] * bool(problem)
