"""Jobs of ``up --until`` whose programs use a plain ``publish``: the ordered start, and the drain at the end."""

import pytest

from tests.support.command_line.launcher import up

pytestmark = pytest.mark.cluster

COUNT = 150
START_TIMED_OUT = "starting the next entry without it"
READ = f"""
import zmqcluster as zc

with zc.Bus("job") as bus:
    for number in range({COUNT}):
        bus.publish("rows", number)
"""
# The stages subscribe late, and their backlog takes longer than the ``shutdown_s`` of their Bus.
BLOCKING = """
import sys, time
import zmqcluster as zc

style, source, target, queue = *sys.argv[1:4], (sys.argv[4:] or [None])[0]

def handle(message):
    time.sleep(0.02 if queue else 0.03)
    bus.publish(target, message.value)
    print(message.value)

with zc.Bus("job", shutdown_s=1) as bus:
    time.sleep(1.5)
    if style == "handler":
        bus.on(source, handle, queue=queue)
        bus.wait()
    else:
        with bus.subscribe(source, queue=queue) as messages:
            for message in messages:
                handle(message)
"""
ASYNC = """
import asyncio, sys
import zmqcluster as zc

style, source, target, queue = *sys.argv[1:4], (sys.argv[4:] or [None])[0]

async def main():
    async def handle(message):
        await asyncio.sleep(0.02 if queue else 0.03)
        await bus.publish(target, message.value)
        print(message.value)

    async with zc.AsyncBus("job", shutdown_s=1) as bus:
        await asyncio.sleep(1.5)
        if style == "handler":
            await bus.on(source, handle, queue=queue)
            await bus.wait()
        else:
            async with bus.subscribe(source, queue=queue) as messages:
                async for message in messages:
                    await handle(message)

asyncio.run(main())
"""
STUCK = """
import sys, time
import zmqcluster as zc
from zmqcluster.bus.lifecycle import job_reporter

queue = (sys.argv[2:] or [None])[0]
if queue is None:
    job_reporter.GROUP_UNREAD_S = 1
with zc.Bus("job") as bus, bus.subscribe("rows", latest=sys.argv[1] == "latest", queue=queue) as rows:
    rows.get()
    time.sleep(600)
"""
SLOW_END = f"""
import time
import zmqcluster as zc

with zc.Bus("job") as bus, bus.subscribe("rows") as rows:
    for row in rows:
        time.sleep(13 if row.value == {COUNT - 1} else 0)
        print(row.value)
"""
CYCLE = """
import time
import zmqcluster as zc

def again(message):
    time.sleep(0.001)
    bus.publish("rows", message.value)

with zc.Bus("job") as bus:
    bus.on("rows", again)
    bus.wait()
"""
CHAIN = """
import sys, time
import zmqcluster as zc

def first(message):
    time.sleep(0.01)
    second.publish("inner", message.value)

with zc.Bus("job") as bus, zc.Bus("other") as other, (second := eval(sys.argv[1])).subscribe("inner") as inner:
    bus.on("rows", first)
    for message in inner:
        time.sleep(0.03)
        print(message.value)
"""
CLIENT = """
import sys, time
import zmqcluster as zc

with zc.Bus("job") as bus:
    eval(sys.argv[1])
"""
SERVER = """
import zmqcluster as zc

with zc.Bus("job") as bus:
    bus.on("rows", print)
    bus.serve("status", lambda: None)
    bus.wait()
"""
NODE = """
import zmqcluster as zc

zc.run([zc.AsyncBus("job")], name="job@127.0.0.1")
"""
MAIN = """
import asyncio
import zmqcluster as zc

async def main():
    async with zc.AsyncBus("job") as bus:
        await asyncio.sleep(4)
        async with bus.subscribe("rows", queue="workers") as rows:
            async for row in rows:
                print(row.value)

zc.run(main, name="main@127.0.0.1", topologies=[zc.Local()])
"""
PROGRAMS = {
    "read": READ,
    "blocking": BLOCKING,
    "async": ASYNC,
    "stuck": STUCK,
    "cycle": CYCLE,
    "chain": CHAIN,
    "client": CLIENT,
    "server": SERVER,
    "node": NODE,
    "main": MAIN,
    "slow_end": SLOW_END,
}


@pytest.fixture
def job(tmp_path):
    """Return a function that runs these entries below ``read``, until that has ended."""
    for name, text in PROGRAMS.items():
        (tmp_path / f"{name}.py").write_text(text, encoding="utf-8")

    def start(entries, *arguments, until="read"):
        first = "read: python read.py\n" if until == "read" else ""
        (tmp_path / "Procfile").write_text(first + entries, encoding="utf-8")
        return up(tmp_path, "--until", until, *arguments)

    return start


SUMS = """
import time
import zmqcluster as zc

values = []
with zc.Bus("job") as bus:
    bus.on("rows", lambda row: time.sleep(0.01) or values.append(row.value))
    bus.wait()
print(sum(values))
"""
SUMS_IN_LOOP = """
import zmqcluster as zc

values = []
with zc.Bus("job") as bus, bus.subscribe("rows") as rows:
    try:
        for row in rows:
            values.append(row.value)
    finally:
        print(sum(values))
"""


@pytest.mark.parametrize("program", [SUMS, SUMS_IN_LOOP], ids=["after wait", "in finally"])
def test_stage_can_write_a_total_at_the_end(job, tmp_path, program):
    (tmp_path / "sums.py").write_text(program, encoding="utf-8")
    with job("sums: python sums.py") as system:
        assert system.wait() == 0 and numbers_of(system, "sums.1") == [sum(range(COUNT))], system.output()


def numbers_of(system, name):
    return sorted(int(line) for line in system.lines_of(name) if line.isdecimal())


@pytest.mark.parametrize("style", ["loop", "handler"])
@pytest.mark.parametrize("kind", ["blocking", "async"])
def test_late_and_slow_stages_get_every_message(job, kind, style):
    entries = f"work: python {kind}.py {style} rows results workers\nwrite: python {kind}.py {style} results done"
    with job(entries, "--scale", "work=2") as system:
        assert system.wait() == 0, system.output()
        assert numbers_of(system, "write.1") == list(range(COUNT)), system.output()
        assert START_TIMED_OUT not in system.output()


def test_main_function_of_a_node_is_ready_when_it_has_subscribed(job):
    with job("main: python main.py") as system:
        assert system.wait() == 0, system.output()
        assert numbers_of(system, "main.1") == list(range(COUNT))


def test_loop_gets_as_long_for_a_message_as_a_handler(job):
    with job("slow: python slow_end.py") as system:
        assert system.wait() == 0, system.output()
        assert numbers_of(system, "slow.1") == list(range(COUNT))


@pytest.mark.parametrize("second", ["bus", "other"], ids=["one Bus", "two Buses"])
def test_chain_within_one_program_is_finished(job, second):
    with job(f"chain: python chain.py {second}") as system:
        assert system.wait() == 0, system.output()
        assert numbers_of(system, "chain.1") == list(range(COUNT))


def test_viewer_cycle_and_node_do_not_hold_a_job(job):
    with job("view: python stuck.py latest\ncycle: python cycle.py\nnode: python node.py") as system:
        assert system.wait() == 0, system.output()
        assert "view.1 is finishing" not in system.output() and START_TIMED_OUT not in system.output()


def test_job_fails_if_a_subscription_is_not_read(job):
    with job("stuck: python stuck.py all") as system:
        assert system.wait() == 1
        system.expect("no longer waits for the subscription to 'rows'")
        system.expect("have abandoned messages: stuck.1")


def test_ctrl_c_ends_the_drain(job):
    with job("stuck: python stuck.py all workers") as system:
        system.expect("stuck.1 is finishing its messages")
        system.interrupt()
        assert system.wait() == 1
        system.expect("have abandoned messages: stuck.1")


@pytest.mark.parametrize(
    "call",
    [
        "bus.request('status', timeout_s=20)",
        "bus.publish('rows', 1, wait=True, timeout_s=20)",
        "bus.subscribers('rows', min_count=1, timeout_s=20)",
    ],
    ids=["request", "publish", "subscribers"],
)
def test_client_gets_the_server_that_is_listed_above_it(job, call):
    with job(f'server: python server.py\nclient: python client.py "{call}"', until="client") as system:
        assert system.wait() == 0, system.output()


STAGE = """
import os, threading, time
import zmqcluster as zc

def refuse(message):
    raise zc.Refusal(ValueError("unwanted"))

def retried(message):
    assert message.tries > 1

def fail_in_loop():
    with bus.subscribe("rows") as rows:
        for row in rows:
            1 / 0

with zc.Bus("job", store="job.db") as bus:
    {}
    bus.wait()
"""
ENQUEUE = "bus.consume('tasks', {}, queue='q', retries={}); bus.enqueue('tasks', 1); bus.stored_queue('q').join()"
OUTCOMES = {
    "exception": ("bus.on('rows', lambda row: 1 / 0)", "had an exception in a handler"),
    "loop in a thread": ("threading.Thread(target=fail_in_loop).start()", "had an exception in a handler or a loop"),
    "wait after a subscription": ("with bus.subscribe('rows') as rows: rows.get()", None),
    "type": ("bus.on('rows', print, str)", "rejected a value"),
    "dead letter": (ENQUEUE.format("retried", 0), "left a dead letter"),
    "late": ("bus.publish('status', 0); time.sleep(600)", "subscribed too late"),
    "crash in a pipe": ("next(iter(bus.subscribe('rows').__enter__())); 1 / 0", "ended with an exception"),
    "kill in a pipe": ("bus.on('rows', lambda row: os._exit(9))", "lost a process"),
    "refusal": ("bus.on('rows', refuse)", None),
    "retry": (ENQUEUE.format("retried", 1), None),
    "viewer": ("bus.on('rows', print, str, latest=True); bus.on('rows', print, backlog_max=1)", None),
    "service": ("bus.serve('s', lambda: 1 / 0); bus.request_all('s', min_count=0)", None),
}


@pytest.mark.parametrize("case", OUTCOMES)
def test_status_says_whether_every_message_was_handled(job, tmp_path, case):
    line, problem = OUTCOMES[case]
    (tmp_path / "stage.py").write_text(STAGE.format(line), encoding="utf-8")
    with job("stage: python stage.py" + " | cat" * ("pipe" in case)) as system:
        assert system.wait() == bool(problem), system.output()
        assert problem is None or any(problem in each and "stage.1" in each for each in system.lines_of("up"))


OUTLASTS = """
import time
import zmqcluster as zc

with zc.Bus("job") as bus:
    while bus.subscribers("rows"):
        bus.publish("rows", 1)
        time.sleep(0.01)
    for _ in range(100):
        bus.publish("rows", 2)
        time.sleep(0.01)
"""
LEAVES = """
import os, signal, time
import zmqcluster as zc

def work_until_the_reader_ends():
    while not os.path.exists("over"):
        time.sleep(0.05)

with zc.Bus("job") as bus:
    {}
"""
STOPS = "bus.on('rows', lambda row, first=iter([1]): next(first, 0) and os.kill(os.getpid(), signal.SIGTERM){})"
EARLY_ENDS = {
    "SIGTERM": (STOPS.format("") + "\n    bus.wait()", True),
    "SIGTERM in a queue group": (STOPS.format(", queue='q'") + "\n    bus.wait()", True),
    "end of the block": ("with bus.subscribe('rows') as rows: rows.get()", True),
    "work after it": ("with bus.subscribe('rows') as rows: rows.get()\n    work_until_the_reader_ends()", True),
    "sample": ("with bus.subscribe('rows', latest=True) as rows: rows.get()", False),
}


@pytest.mark.parametrize("case", EARLY_ENDS)
def test_stage_that_ends_before_its_input_fails_the_job(job, tmp_path, case):
    """The stage exits with 0, and what is published afterwards reaches nobody."""
    line, is_loss = EARLY_ENDS[case]
    (tmp_path / "outlasts.py").write_text(OUTLASTS, encoding="utf-8")
    (tmp_path / "stage.py").write_text(LEAVES.format(line), encoding="utf-8")
    with job("first: python outlasts.py && touch over\nstage: python stage.py", until="first") as system:
        assert system.wait() == is_loss, system.output()
        assert ("was still publishing to them" in system.output()) == is_loss, system.output()


CRASHING_SERVER = f"""
import zmqcluster as zc

bus = zc.AsyncBus("job")

class Stage(zc.GenServer):
    async def init(self):
        await bus.on("rows", self.handle)

    @zc.cast
    def handle(self, row):
        assert row.value < {COUNT - 1}

zc.run([bus, Stage], name="stage@127.0.0.1", topologies=[zc.Local()])
"""


def test_message_that_crashes_a_server_fails_the_job(job, tmp_path):
    (tmp_path / "stage.py").write_text(CRASHING_SERVER, encoding="utf-8")
    with job("stage: python stage.py") as system:
        assert system.wait() == 1, system.output()
        system.expect("had an exception in a handler or a loop: stage.1")


@pytest.mark.parametrize("is_connected", [True, False])
def test_stage_that_is_not_connected_fails_the_job(job, tmp_path, is_connected):
    stage = CRASHING_SERVER.replace(f"< {COUNT - 1}", f"< {COUNT}").partition("zc.run")[0] + "children = [bus, Stage]"
    (tmp_path / "stage.py").write_text(stage, encoding="utf-8")
    with job("stage: python -m zmqcluster node n@127.0.0.1 --app stage:children" + " --local" * is_connected) as system:
        assert system.wait() == (0 if is_connected else 1), system.output()
        assert ("have received nothing of a topic" in system.output()) != is_connected


def test_topic_of_another_scope_is_not_missed(job, tmp_path):
    (tmp_path / "other.py").write_text(SERVER.replace('"job"', '"other"'), encoding="utf-8")
    with job("other: python other.py") as system:
        assert system.wait() == 0, system.output()


def test_late_stage_has_not_missed_a_retained_value(job):
    first = (
        "bus.publish('rate', 1, retain=True), time.sleep(0.2), bus.serve('go', int), bus.request('done', timeout_s=30)"
    )
    late = "bus.request('go', timeout_s=30), bus.on('rate', print), bus.serve('done', int), bus.wait()"
    with job(f'first: python client.py "{first}"\nlate: python client.py "{late}"', until="first") as system:
        assert system.wait() == 0 and START_TIMED_OUT in system.output(), system.output()


SAVES = f"""
import time
import zmqcluster as zc

def save():
    time.sleep(1)
    print("saved")

with zc.Bus("job") as bus:
    with bus.subscribe("rows") as rows:
        for row in rows:
            if row.value == {COUNT - 1}:
                break
{{}}save()
"""


GETS = f"""
import time
import zmqcluster as zc
from zmqcluster.bus.lifecycle import job_reporter

job_reporter.GROUP_UNREAD_S = 0.3
with zc.Bus("job") as bus, bus.subscribe("rows") as rows:
    batch = [rows.get() for _ in range({COUNT})]
    {{}}
"""


def test_stage_that_has_read_everything_with_get_may_finish_its_work(job, tmp_path):
    (tmp_path / "gets.py").write_text(GETS.format("time.sleep(4); print('saved')"), encoding="utf-8")
    with job("gets: python gets.py") as system:
        assert system.wait() == 0 and system.lines_of("gets.1") == ["saved"], system.output()


@pytest.mark.parametrize("line", ["bus.wait()", "with bus.subscribe('more', latest=True) as more: list(more)"])
def test_forgotten_subscription_does_not_hold_a_job_for_ever(job, tmp_path, line):
    (tmp_path / "gets.py").write_text(GETS.format(line), encoding="utf-8")
    with job("gets: python gets.py") as system:
        assert system.wait() == 0, system.output()


@pytest.mark.parametrize("indent", [0, 4, 8], ids=["after the Bus", "after the subscription", "after the loop"])
def test_stage_that_has_ended_its_loop_may_finish_its_work(job, tmp_path, indent):
    (tmp_path / "saves.py").write_text(SAVES.format(" " * indent), encoding="utf-8")
    with job("saves: python saves.py") as system:
        assert system.wait() == 0 and system.lines_of("saves.1") == ["saved"], system.output()
