"""The programs of the soak run. They use only what the manual describes, and import nothing from the tests.

    ventilator ──tasks──> worker ──results──> sink        with wait=True; the workers are a queue group
    sensor, script ──ticks──> display, server             some ticks are invalid, and others crash the servers
    caller, script ──quote──> server                      some requests crash the server
    producer, script ──orders──> consumer                 a stored queue; some orders always fail
    surveyor ──status──> all but the scripts              with request_all
    hub                                                   listens, and relays between the hosts

Usage: ``program.py ROLE NODE_NAME JOURNAL``. Each run of a program writes its own journal, with one event a line.
A message is ``(run, number, flaw)``, where ``run`` is the name of the sender's journal.
"""

import asyncio
import contextlib
import faulthandler
import itertools
import json
import logging
import os
import signal
import sys
import threading
import time
from pathlib import Path

import zmqcluster as zc

ROLE, NODE_NAME, JOURNAL = sys.argv[1:]
RUN = Path(JOURNAL).stem
NAME = RUN.partition(".")[0]
ZONE = int(NAME.removeprefix(ROLE)) % 4  # a display or a server takes the ticks of its zone
Value = tuple[str, int, str]
HISTORY_BYTES = 2**15  # holds more than 10 s of messages, and is full within minutes, so that memory can level off

journal = os.open(JOURNAL, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
numbers = itertools.count()


def note(event, **fields):
    os.write(journal, json.dumps({"event": event, "at": time.time(), **fields}).encode() + b"\n")


class JournalHandler(logging.Handler):
    def emit(self, record):
        note("log", level=record.levelname, text=self.format(record))


def note_gap(gap):
    note("gap", cause=gap.cause, count=gap.count, publisher=gap.publisher)


def note_message(message):
    note("got", run=message.value[0], number=message.value[1])


def status():
    return RUN, sys.getallocatedblocks()


def publish(topic, flaws=(), **options):
    number = next(numbers)
    flaw = next((flaw for flaw, every in flaws if number % every == every - 1), "")
    note("sending", topic=topic, number=number, flaw=flaw)
    bus.publish(topic, "no tuple" if flaw == "invalid" else (RUN, number, flaw), **options)
    note("sent", number=number)


def tick():
    publish(f"ticks.{ZONE}", [("invalid", 149), ("poison", 211)])


def task():
    with contextlib.suppress(TimeoutError):  # nobody gets the message, and the journal has no "sent"
        publish("tasks", wait=True, timeout_s=5)


def work(message):
    note_message(message)
    time.sleep(0.5)
    publish("results", wait=True)
    note("done", run=message.value[0], number=message.value[1])


def ask():
    number, began = next(numbers), time.time()
    flaw = "poison" if number % 97 == 96 else ""
    try:
        outcome = "right" if bus.request("quote", (RUN, number, flaw)) == number else "wrong"
    except zc.ClusterError as error:
        outcome = repr(error)
    note("asked", began=began, number=number, flaw=flaw, outcome=outcome)


def order():
    number = next(numbers)
    flaw = "poison" if number % 199 == 198 else ""
    bus.enqueue("orders", (RUN, number, flaw), id=f"{RUN}/{number}")
    note("enqueued", id=f"{RUN}/{number}", flaw=flaw)


def settle(message):
    time.sleep(0.2)
    if message.value[2]:
        raise ValueError("a bad order")
    note("settled", id=message.id)


def survey():
    began = time.time()
    replies = bus.request_all("status")
    answers = dict(reply.value for reply in replies if reply.error is None)
    errors = {reply.program: repr(reply.error) for reply in replies if reply.error}
    note("surveyed", began=began, answers=answers, errors=errors)


class Pricer(zc.GenServer):
    async def init(self):
        await bus.on(f"ticks.{ZONE}", self.update, Value, on_lagged=note_gap)
        await bus.serve("quote", self.quote)
        note("subscribed")

    @zc.cast
    def update(self, message):
        note_message(message)
        self.check(message.value)

    @zc.call
    def quote(self, value):
        note("quoted", run=value[0], number=value[1])
        self.check(value)
        return value[1]

    def check(self, value):
        if value[2]:
            note("crash")
            raise ValueError("a bad message")


async def run_server():
    await zc.Supervisor.start_link([bus, Pricer])
    await bus.serve("status", status)
    note("ready")
    await asyncio.Event().wait()


def run_script():
    for _ in range(3):
        tick()
    ask()
    if ZONE == 0:
        order()


def run_audit():
    queue = bus.stored_queue("settlement")
    queue.join(timeout_s=120)
    for line in sys.stdin:
        note("audited", id=line.strip(), status=queue.status(line.strip()))


STEPS = {  # with the pause between two of them, in seconds
    "sensor": (tick, 1.0),
    "ventilator": (task, 0.25),
    "caller": (ask, 1.0),
    "producer": (order, 1.0),
    "surveyor": (survey, 15.0),
}
TOPICS = {"display": f"ticks.{ZONE}", "sink": "results"}


def run_until_stopped():
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    if ROLE in TOPICS:
        bus.on(TOPICS[ROLE], note_message, Value, on_lagged=note_gap)
        note("subscribed")
    elif ROLE == "worker":
        bus.on("tasks", work, Value, queue="workers", backlog_max=2, on_lagged=note_gap)
    elif ROLE == "consumer":
        bus.consume("orders", settle, Value, queue="settlement", retries=2)
    bus.serve("status", status)
    note("ready")
    if ROLE in STEPS:
        step, pause_s = STEPS[ROLE]
        while not stopping.wait(pause_s):
            step()
    elif not stopping.is_set():
        bus.wait()


faulthandler.register(signal.SIGUSR1)
logging.basicConfig(level=logging.WARNING, handlers=[JournalHandler()])
logging.getLogger("zmqcluster.node").setLevel(logging.INFO)  # says who is up and down
try:
    if ROLE == "server":
        bus = zc.AsyncBus("plant")
        zc.run(run_server, name=NODE_NAME)
    else:
        with zc.Bus("plant", name=NODE_NAME, history_bytes=HISTORY_BYTES) as bus:
            {"script": run_script, "auditor": run_audit}.get(ROLE, run_until_stopped)()
            note("closing")
except zc.NoConnectionError as error:
    note("undelivered", text=str(error))
note("closed")
