"""Accounts for every message of a soak run, from the journals alone.

A missing message needs a rule of the manual that allows its loss, and the report that this rule promises. To check the
folder of an earlier run again, use ``python -m tests.support.soak.checks FOLDER``.
"""

from __future__ import annotations

import json
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable
from itertools import pairwise
from math import inf
from pathlib import Path
from statistics import linear_regression, median
from types import SimpleNamespace as Event

IN_FLIGHT_S = 3.0  # a message that was published this long before a fault may still be on its way
RECOVERY_S = 6.0  # after a start or a freeze, a program may be unreachable for this long
CROWD_S = 45.0  # after all programs have started at once, they may be too busy to connect for this long
REPLAY_S = 10.0  # the default of ``replay_s``
REPORT_S = 45.0  # a loss is reported within this time, also if a freeze delays the report
LOG_LIMIT_S = 61.0  # one line of the log stands for all such events of a minute
ERRORS_SHARE_MAX = 0.01  # of the requests, and of the replies to surveys, after the start of the crowd
LOAD_MAX = 50  # threads that wait for a core. Beyond this, a program may get no turn for seconds


def read(journal: Path) -> list[Event]:
    return [Event(**json.loads(line)) for line in journal.read_text().splitlines()]


class Run:
    """The journal of one run of a program."""

    def __init__(self, journal: Path) -> None:
        self.id = journal.stem
        self.name = self.id.partition(".")[0]
        self.role = self.name.rstrip("0123456789")
        self.zone = int(self.name.removeprefix(self.role)) % 4
        self.output = journal.with_suffix(".err").read_text()
        self._events = defaultdict(list)
        for event in read(journal):
            self._events[event.event].append(event)
        self.host = self["start"][0].host
        self.killed_at = self.first("kill")
        self.ended_at = min(self.killed_at, self.first("term"), self.first("closing"))
        self.freezes = [(one.at, other.at) for one, other in zip(self["freeze"], self["thaw"], strict=True)]
        sent_at = {each.number: each.at for each in self["sent"]}
        returned = [each for each in self["sending"] if each.number in sent_at]
        self.published = [Event(**vars(each), sent_at=sent_at[each.number]) for each in returned]

    def __getitem__(self, event: str) -> list[Event]:
        return self._events[event]

    def first(self, event: str) -> float:
        return self[event][0].at if self[event] else inf

    def is_frozen(self, since: float, until: float, for_s: float = 0.0) -> bool:
        """Return whether a freeze of at least ``for_s``, or the recovery from it, overlaps that time."""
        return any(end - begin >= for_s and begin <= until and since <= end + RECOVERY_S for begin, end in self.freezes)

    def is_disturbed(self, since: float, until: float) -> bool:
        return self.is_frozen(since, until) or (self.ended_at <= until and since <= self.first("exit") + IN_FLIGHT_S)

    def has_gap(self, since: float, causes: Iterable[str], publisher: Run | None = None) -> bool:
        return any(
            since <= gap.at <= since + REPORT_S
            and gap.cause in causes
            and (publisher is None or gap.publisher is None or gap.publisher.startswith(f"{publisher.name}-"))
            for gap in self["gap"]
        )

    def has_log(self, around: float, pattern: str, within_s: float) -> bool:
        return any(abs(line.at - around) <= within_s and re.search(pattern, line.text) for line in self["log"])


class Accounts:
    """``figures`` counts the messages by outcome, and ``problems`` has all that the manual does not allow."""

    def __init__(self, folder: Path) -> None:
        self.runs = [Run(journal) for journal in sorted(folder.glob("*.jsonl"))]
        self.samples = read(folder / "samples")
        self.figures: Counter[str] = Counter()
        self.problems: list[str] = []
        self.curves: list[str] = []
        self._began = min(run.first("start") for run in self.runs)
        first_runs = [run for run in self.runs if run.id.endswith(".0") and run["ready"]]
        self._settled_at = max(run.first("ready") for run in first_runs) + CROWD_S
        self._check_runs()
        for subscriber in self._of("display", "server", "sink"):
            self._check_subscriber(subscriber)
        self._check_tasks()
        self._check_requests()
        self._check_surveys()
        self._check_orders()
        self._check_usage()

    def __str__(self) -> str:
        figures = [f"{count:9,} {what}" for what, count in sorted(self.figures.items())]
        return "\n".join([*figures, *self.curves, f"{len(self.problems)} problems", *self.problems[:50]])

    def _of(self, *roles: str) -> list[Run]:
        return [run for run in self.runs if run.role in roles]

    def _count(self, kind: str, outcome: str | None, at: float, what: str) -> None:
        self.figures[f"{kind}: {outcome or 'UNEXPLAINED'}"] += 1
        if outcome is None:
            self.problems.append(f"{kind}: {what}, at {at - self._began:.1f} s")

    def _is_cut(self, one: Run, other: Run, since: float, until: float, for_s: float = 0.0) -> bool:
        """Return whether one of the two was frozen, or a listener that may relay between them."""
        relays = self._of("hub", "server") if one.host != other.host else []
        return any(run.is_frozen(since, until, for_s) for run in (one, other, *relays))

    def _check_runs(self) -> None:
        for run in self.runs:
            self.figures.update(f"faults: freeze of {end - begin:.0f} s" for begin, end in run.freezes)
            if run["kill"]:
                outcome = "killed"
            elif run["exit"][0].code or run["hung"] or run.output:
                outcome = None
            else:
                outcome = "script" if run.role == "script" else "stopped"
                outcome += ", close raised" if run["undelivered"] else ""
            self._count("runs", outcome, run.first("exit"), f"{run.id} has ended badly: {run.output[-500:]}")

    # --- publications

    def _check_subscriber(self, subscriber: Run) -> None:
        topic = "results" if subscriber.role == "sink" else f"ticks.{subscriber.zone}"
        received = defaultdict(list)
        for each in subscriber["got"]:
            received[each.run].append(each.number)
        for publisher in self.runs:
            numbers = received[publisher.id]
            if any(one >= other for one, other in pairwise(numbers)):
                self.problems.append(f"{subscriber.id} got messages of {publisher.id} twice or out of order")
            known = set(numbers)
            for message in publisher.published:
                if message.topic == topic and subscriber.first("subscribed") < message.at < subscriber.ended_at:
                    is_handled = message.number in known
                    rule = "handled" if is_handled else self._rule_of_loss(subscriber, publisher, message, numbers)
                    what = f"{subscriber.id} lacks {message.number} of {publisher.id}"
                    self._count(topic.partition(".")[0], rule, message.at, what)

    def _rule_of_loss(self, subscriber: Run, publisher: Run, message: Event, received: list[int]) -> str | None:
        """See "What happens in each event" in delivery.md. The crash of a server excuses no loss."""
        at = message.at
        is_last = not received or received[-1] < message.number
        is_cut = self._is_cut(subscriber, publisher, at, message.sent_at + IN_FLIGHT_S)
        due = message.sent_at + (REPORT_S if is_cut else IN_FLIGHT_S)
        if publisher.first("start") + RECOVERY_S > at:
            due += RECOVERY_S  # they may not be connected yet
        if message.flaw == "invalid" and subscriber.has_gap(at, ["invalid", "lost", "unreachable", "crashed"]):
            return "invalid, gap"
        if is_last and subscriber.ended_at < due:
            return "subscriber ended"
        if is_last and publisher.killed_at < due:
            if subscriber.has_gap(publisher.killed_at, ["crashed", "unreachable", "lost"], publisher):
                return "publisher killed, gap"
            if not received:
                return "publisher killed before it was heard"
        if is_last and publisher["undelivered"] and publisher.ended_at < due:
            return "publisher's close raised"
        is_too_old = self._is_cut(subscriber, publisher, at, at + IN_FLIGHT_S, REPLAY_S - RECOVERY_S)
        if is_too_old and subscriber.has_gap(at, ["lost", "unreachable", "crashed"], publisher):
            return "outage beyond the replay, gap"
        if at < self._settled_at - REPLAY_S and subscriber.has_gap(at, ["lost"], publisher):
            return "connected late in the crowd's start, gap"
        return None

    def _check_tasks(self) -> None:
        """See "Queues" in delivery.md. A worker holds at most two tasks of each ventilator."""
        workers = self._of("worker")
        begun = Counter((each.run, each.number) for worker in workers for each in worker["got"])
        done = {(each.run, each.number) for worker in workers for each in worker["done"]}
        holders = {(each.run, each.number): worker for worker in workers for each in worker["got"]}
        self.problems += [f"task {task} was handled {count} times" for task, count in begun.items() if count > 1]
        charged: Counter[tuple[str, str, float]] = Counter()
        for ventilator in self._of("ventilator"):
            for message in ventilator.published:
                task = (ventilator.id, message.number)
                suspects = [holders[task]] if task in holders else workers
                rule = "handled" if task in done else self._rule_of_task(ventilator, message, suspects, charged)
                self._count("tasks", rule, message.at, f"nobody has finished {task}")

    def _rule_of_task(self, ventilator: Run, message: Event, suspects: list[Run], charged: Counter) -> str | None:
        at, due = message.at, message.sent_at + RECOVERY_S
        workers = self._of("worker")
        is_reported = any(worker.has_gap(at, ["lost", "unreachable", "crashed"]) for worker in workers)
        if is_reported and ventilator.killed_at < message.sent_at + IN_FLIGHT_S:
            return "ventilator killed, gap"
        is_stalled = any(sink.is_frozen(at, due) for sink in self._of("sink"))
        for worker in suspects if is_reported else []:
            faults = [(begin, "worker unreachable, gap") for begin, end in worker.freezes if begin < due and at < end]
            if at - IN_FLIGHT_S < worker.killed_at < due + is_stalled * REPORT_S:
                faults.append((worker.killed_at, "worker killed, gap"))
            if self._is_cut(ventilator, worker, at, due, 2.0) and not worker.is_frozen(at, due):
                faults.append((at // REPORT_S, "connection broken, gap"))
            for fault_at, rule in faults:
                if charged[ventilator.id, worker.id, fault_at] < 2:
                    charged[ventilator.id, worker.id, fault_at] += 1
                    return rule
        return None

    # --- requests and the stored queue

    def _check_requests(self) -> None:
        servers = self._of("server")
        quoted = Counter((each.run, each.number) for server in servers for each in server["quoted"])
        self.problems += [f"request {request} ran {count} times" for request, count in quoted.items() if count > 1]
        for caller in self._of("caller", "script"):
            for each in caller["asked"]:
                outcome = None
                has_fault = any(run.is_disturbed(each.began, each.at) for run in (caller, *servers))
                if each.outcome == "right":
                    outcome = "answered"
                elif each.flaw and each.outcome.startswith("RemoteError"):
                    outcome = "bad request, RemoteError"
                elif each.outcome != "wrong" and has_fault:
                    outcome = "error during a fault"
                elif each.outcome != "wrong" and each.began < self._settled_at:
                    outcome = "error in the crowd's start"
                elif each.outcome.startswith(("CallTimeout", "Overloaded")) and self._load_at(each.at) > LOAD_MAX:
                    outcome = "timeout on an overloaded host"
                self._count("requests", outcome, each.began, f"{caller.id} got {each.outcome}")
        timeouts = self.figures["requests: timeout on an overloaded host"]
        if timeouts > ERRORS_SHARE_MAX * self.figures["requests: answered"]:
            self.problems.append(f"{timeouts} requests have timed out without a fault")

    def _load_at(self, at: float) -> float:
        return min(self.samples, key=lambda each: abs(each.at - at)).load

    def _check_surveys(self) -> None:
        instances = [run for run in self.runs if run["ready"]]
        for surveyor in self._of("surveyor"):
            for survey in surveyor["surveyed"]:
                self.figures["surveys"] += 1
                for run in instances:
                    if run.first("ready") < survey.began and survey.at < run.ended_at:
                        outcome = self._outcome_in_survey(surveyor, survey, run)
                        self._count("surveyed instances", outcome, survey.began, f"{surveyor.id} lacks {run.id}")
        failed = self.figures["surveyed instances: listed with an error"]
        if failed > ERRORS_SHARE_MAX * self.figures["surveyed instances: answered"]:
            self.problems.append(f"{failed} healthy instances have not answered a survey in time")

    def _outcome_in_survey(self, surveyor: Run, survey: Event, run: Run) -> str | None:
        """See "The instances that request_all asks" in bus-rules.md."""
        if run.id in survey.answers:
            return "answered"
        if self._is_cut(surveyor, run, survey.began, survey.at):
            return "suspended or unreachable"
        if survey.began < run.first("ready") + RECOVERY_S:
            return "only just started"
        if run.name in survey.errors:
            return "listed with an error" + (" in the crowd's start" if survey.began < self._settled_at else "")
        if surveyor.has_log(survey.began, f"may have omitted instances of {run.name}@", LOG_LIMIT_S):
            return "listener too busy, logged"
        connects_on_need = run.host == surveyor.host and run.role not in ("hub", "server")
        if survey.began < self._settled_at and not connects_on_need:
            return "listener or other host, too busy in the crowd's start"
        return "surveyor stopping" if surveyor.ended_at < survey.at else None

    def _check_orders(self) -> None:
        settled = Counter(each.id for consumer in self._of("consumer") for each in consumer["settled"])
        failed = {each.id for each in self._of("auditor")[0]["audited"] if each.status == "failed"}
        for producer in self._of("producer", "script"):
            for order in producer["enqueued"]:
                outcome = {0: None, 1: "handled"}.get(settled[order.id], "handled more than once")
                if order.flaw:
                    outcome = "bad order, dead letter" if order.id in failed else None
                self._count("orders", outcome, order.at, f"{order.id} is neither handled nor a dead letter")

    # --- memory, descriptors and files

    def _check_usage(self) -> None:
        """Judge the last third of the run, for the programs that were never restarted.

        Memory is only shown. It grows until thousands of programs have ended: see test_many_scripts.py.
        """
        third_s = (self.samples[-1].at - self._began) / 3
        since = self._began + 2 * third_s
        surveys = sorted((each for run in self._of("surveyor") for each in run["surveyed"]), key=lambda each: each.at)

        def add_curve(what: str, points: list[tuple[float, float]], growth_max: float = inf) -> None:
            sixths = [[value for at, value in points if (at - self._began) * 2 // third_s == part] for part in range(6)]
            times, values = zip(*((at, value) for at, value in points if at > since), strict=True)
            growth = linear_regression(times, values).slope * third_s
            medians = "".join(f"{median(part or [0]):9,.0f}" for part in sixths)
            self.curves.append(f"{what:24}{medians}   last third {growth:+,.0f}")
            if growth > growth_max:
                self.problems.append(f"{what} grows by {growth:,.0f} in the last third")

        for run in self.runs:
            if run.id == f"{run.role}0.0" and run["ready"]:
                usage = [(each.at, each.usage[run.id]) for each in self.samples if run.id in each.usage]
                add_curve(f"{run.name} KiB", [(at, used[0] / 1024) for at, used in usage])
                blocks = [(each.at, each.answers[run.id]) for each in surveys if run.id in each.answers]
                add_curve(f"{run.name} blocks", blocks)
                add_curve(f"{run.name} descriptors", [(at, used[1]) for at, used in usage], 20)
        for host in "ab":
            add_curve(f"files of host {host}", [(each.at, each.files[host]) for each in self.samples], 20)


if __name__ == "__main__":
    print(Accounts(Path(sys.argv[1])))
