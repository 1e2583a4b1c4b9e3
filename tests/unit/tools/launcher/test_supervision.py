"""The launcher's rules, without processes: restarts, backoff, the ordered stop and reloads."""

from signal import SIGINT, SIGTERM

import pytest

from zmqcluster.tools.launcher.protocol.supervision import (
    ACTIVE_START_MS,
    FROZEN_MS,
    LEFTOVER_MS,
    SILENT_START_MS,
    SLOW_START_MS,
    STEADY_MS,
    DrainProgram,
    KillProgram,
    LaunchPolicy,
    ProgramNote,
    StartProgram,
    Supervision,
    TerminateProgram,
)

STOP_MS = 65_000
VERBS = {StartProgram: "start", DrainProgram: "drain", TerminateProgram: "term", KillProgram: "kill"}


class System:
    """A pipeline with two workers. Each method returns the actions that follow, such as ``["term read"]``."""

    def __init__(self, *, starts=True, **policy):
        policy = LaunchPolicy(**{"stop_ms": STOP_MS, "failures_max": 5, **policy})
        self.rules = Supervision([["read"], ["w1", "w2"], ["write"]], policy)
        self.now_ms = 0
        self.notes = []
        if starts and policy.until:
            assert self.tell("start") == ["start write"]
            assert self.report("write", "ready") == ["start w1", "start w2"]
            assert self.report("w1", "ready") + self.report("w2", "ready") == ["start read"]
        elif starts:
            assert self.tell("start") == ["start read", "start w1", "start w2", "start write"]

    def report(self, name, event, key=""):
        return self.tell("report", name, event, key)

    def tell(self, event, *arguments):
        effects = getattr(self.rules, f"on_{event}")(*arguments, self.now_ms)
        self.notes += [f"{each.name} {each.text}" for each in effects if isinstance(each, ProgramNote)]
        return [f"{VERBS[type(each)]} {each.name}" for each in effects if type(each) in VERBS]

    def end(self, name, code=0):
        assert self.tell("exit", name, code) == [f"term {name}"]  # for the processes that it has left behind
        return self.tell("gone", name)

    def wait(self):
        self.now_ms = self.rules.deadline_ms()
        return self.tell("tick")

    def fail_and_restart(self, name, code=1):
        """Return the delay."""
        failed_ms = self.now_ms
        assert self.end(name, code) == []
        assert self.wait() == [f"start {name}"]
        return self.now_ms - failed_ms


def test_programs_that_exit_with_0_stay_ended():
    system = System()
    for name in ("write", "read", "w1", "w2"):
        assert not system.rules.is_over
        assert system.end(name) == [] and system.rules.deadline_ms() is None
    assert system.rules.is_over and not system.rules.failed


def test_fifth_failed_start_stops_all_programs():
    system = System()
    assert [system.fail_and_restart("w1") for _ in range(4)] == [200, 400, 800, 1600]
    assert system.end("w1", 1) == ["term read"]
    assert system.end("read", -SIGTERM) == ["term w2"]
    assert list(system.rules.failed) == ["w1"]


def test_steady_run_resets_the_backoff_and_the_count():
    system = System()
    for _ in range(3):
        assert [system.fail_and_restart("w1") for _ in range(4)] == [200, 400, 800, 1600]
        system.now_ms += STEADY_MS
        assert system.fail_and_restart("w1") == 200


def test_nodes_are_restarted_without_limit_also_after_code_0():
    system = System(failures_max=None, done_code=113, fatal_code=2)
    assert [system.fail_and_restart("w1", 0) for _ in range(8)][-3:] == [5000] * 3
    assert system.end("w1", 113) == system.end("w2", 2) == []
    assert system.rules.deadline_ms() is None and system.rules.final_codes == [2]


@pytest.mark.parametrize("code", [0, 143, -SIGTERM])
def test_stop_takes_one_stage_at_a_time(code):
    system = System()
    assert system.tell("signal", SIGINT) == ["term read"]
    assert system.end("read", code) == ["term w1", "term w2"]
    assert system.end("w2", code) == []
    assert system.end("w1", code) == ["term write"]
    assert system.end("write", code) == []
    assert system.rules.is_over and not system.rules.failed


def test_stop_restarts_a_later_stage_and_cancels_the_backoff_of_its_own():
    system = System()
    for name in ("read", "write"):
        system.end(name, 1)
    assert system.tell("stop") == ["term w1", "term w2"]
    assert system.wait() == ["start write"]
    assert system.end("w1", 1) == []
    assert system.end("w2") == ["term write"]


def test_stage_ends_only_with_its_last_process():
    system = System()
    system.tell("stop")
    system.tell("exit", "read", -SIGTERM)
    assert system.wait() == []
    assert system.tell("gone", "read") == ["term w1", "term w2"]


def test_processes_that_a_program_leaves_behind_are_killed():
    system = System()
    system.tell("exit", "read", 0)
    assert system.wait() == ["kill read"] and system.now_ms == LEFTOVER_MS


def test_program_that_does_not_stop_is_named_and_then_killed():
    system = System()
    system.tell("stop")
    assert system.wait() == [] and system.notes == ["read is still stopping, and will be killed in 62 s"]
    assert system.wait() == ["kill read"] and system.now_ms == STOP_MS
    assert system.end("read", -9) == ["term w1", "term w2"]
    assert list(system.rules.failed) == ["read"]


def test_only_the_same_signal_again_kills():
    system = System()
    system.end("write", 1)
    system.tell("signal", SIGINT)
    assert system.tell("signal", SIGINT) == []  # as from a wrapper that sends it twice
    system.now_ms += 100
    assert system.tell("signal", SIGTERM) == []
    assert system.tell("signal", SIGINT) == ["kill read", "kill w1", "kill w2"]
    assert [system.end(name, -9) for name in ("w2", "w1", "read")] == [[], [], []]
    assert system.rules.is_over


@pytest.mark.parametrize("code", [0, 1])
def test_until_waits_for_all_copies_and_restarts_none(code):
    system = System(until=frozenset({"w1", "w2"}))
    assert system.end("w1", code) == [] and system.rules.deadline_ms() is None
    assert system.end("w2") == ["term read"]
    assert not system.rules.is_interrupted and bool(system.rules.failed) == bool(code)


def test_job_that_is_stopped_early_is_interrupted():
    system = System(until=frozenset({"read"}))
    system.tell("signal", SIGINT)
    system.end("read")
    assert system.rules.is_interrupted


def starting_job():
    system = System(starts=False, until=frozenset({"read"}))
    assert system.tell("start") == ["start write"]
    return system


def draining_job():
    """``w1`` has two Buses with subscriptions, ``w2`` has none, and ``write`` has one."""
    system = System(until=frozenset({"read"}))
    for name, key in [("w1", "a"), ("w1", "b"), ("write", "c")]:
        assert system.report(name, "reading", key) == []
    assert system.end("read") == ["drain w1"]
    return system


def test_job_names_a_silent_program_and_then_starts_without_it():
    system = starting_job()
    assert system.wait() == [] and system.now_ms == SLOW_START_MS
    assert system.wait() == ["start w1", "start w2"] and system.now_ms == SILENT_START_MS
    assert system.notes == [
        "write has not subscribed yet; the next entry waits for at most 30 s",
        "write has not subscribed within 30 s; starting the next entry without it",
    ]


def test_job_waits_briefly_for_a_program_that_only_sends():
    system = starting_job()
    assert system.report("write", "active") == []
    assert system.wait() == ["start w1", "start w2"] and system.now_ms == ACTIVE_START_MS
    assert system.notes == ["write has not subscribed within 1 s; starting the next entry without it"]


@pytest.mark.parametrize("code", [0, 1])
def test_program_that_has_ended_does_not_hold_the_start(code):
    system = starting_job()
    assert system.end("write", code) == ["start w1", "start w2"] and not system.rules.is_over


def test_job_skips_an_entry_without_copies():
    rules = Supervision([[], ["read"], [], ["write"], []], LaunchPolicy(stop_ms=STOP_MS, until=frozenset({"read"})))
    assert rules.on_start(0) == [StartProgram("write")]
    assert rules.on_report("write", "ready", "", 0) == [StartProgram("read")] and rules.deadline_ms() is None


def test_ctrl_c_during_the_start_of_a_job_starts_nothing_further():
    system = starting_job()
    assert system.tell("signal", SIGINT) == ["term write"]
    assert system.report("write", "ready") + system.end("write") == []
    assert system.rules.is_over and system.rules.is_interrupted


def test_stage_gets_sigterm_when_all_of_its_buses_have_drained():
    system = draining_job()
    assert system.report("w1", "reading", "later") + system.report("w1", "drained", "a") == []
    assert system.report("w1", "drained", "b") == ["term w1", "term w2"]
    assert system.end("w1") + system.end("w2") == ["drain write"]
    assert system.report("write", "drained", "c") == ["term write"]


def test_stage_that_has_closed_its_buses_may_finish_its_work():
    system = draining_job()
    assert system.report("write", "closed", "c") == []
    assert system.report("w1", "closed", "a") + system.report("w1", "closed", "b") == []
    assert system.rules.deadline_ms() is None
    assert system.end("w1") == ["term w2"]
    assert system.end("w2") == [] and system.notes[-1].startswith("write has ended its subscriptions")
    assert system.tell("signal", SIGINT) == ["term write"]


def test_stage_with_one_idle_bus_gets_sigterm():
    system = draining_job()
    assert system.report("w1", "closed", "a") + system.report("w1", "drained", "b") == ["term w1", "term w2"]


def test_drain_lasts_while_the_program_reports():
    system = draining_job()
    for _ in range(10):
        system.now_ms += FROZEN_MS - 1
        assert system.tell("tick") + system.report("w1", "draining") == []
    assert system.wait() == ["term w1", "term w2"]
    assert system.notes[1:] == ["w1 is finishing its messages", "w1 has not answered for 60 s"]
    assert system.rules.audit.problems() == ["these programs have lost a process with an open subscription: w1"]


def test_crash_ends_the_drain_of_a_program():
    system = draining_job()
    assert system.end("w1", 1) == ["term w2"] and list(system.rules.failed) == ["w1"]


def test_ctrl_c_ends_the_drains_of_all_stages():
    system = draining_job()
    assert system.tell("signal", SIGINT) == ["term w1", "term w2"]
    assert system.end("w1") + system.end("w2") == ["term write"]


def test_stage_above_the_entry_of_until_does_not_drain():
    system = System(until=frozenset({"write"}))
    system.report("read", "reading", "a")
    assert system.end("write") == ["term read"]


def test_failed_start_waits_for_a_change_which_restarts_all_in_order():
    system = System(reloads=True)
    assert system.end("w1", 1) == [] and system.rules.deadline_ms() is None
    assert system.fail_and_restart("w2", -9) == 200
    assert system.tell("change", "a.py") == ["term read"]
    assert system.tell("change", "b.py") == []
    assert system.end("read") == ["term w2"]
    assert system.end("w2") == ["term write"]
    assert system.end("write") == ["start read", "start w1", "start w2", "start write"]
    assert not system.rules.failed


def test_reloader_outlasts_its_programs_until_it_is_stopped():
    system = System(reloads=True)
    for name in ("read", "w1", "w2", "write"):
        system.end(name)
    assert not system.rules.is_over
    assert system.tell("stop") == system.tell("change", "a.py") == []
    assert system.rules.is_over


def test_stop_during_a_reload_starts_nothing():
    system = System(reloads=True)
    system.tell("change", "a.py")
    assert system.tell("signal", SIGINT) == []
    assert [system.end(name) for name in ("read", "w1", "w2", "write")][-1] == []
    assert system.rules.is_over
