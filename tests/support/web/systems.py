"""The table of healthy and broken systems, which the dashboard, ``topics`` and ``doctor`` must tell apart.

Each system has a healthy program ``hub`` on the host of the tools. Its other programs may run on a second host. A row
is a generator: it starts healthy programs, yields, and then lets something happen.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.postgres_server import new_database
from tests.support.web.browser import expect, open_page

WITHIN_S = 60
SECRET = "hunter2"  # in the text of exceptions

IDLE = "with bus:\n print('ready'); bus.wait()"
RAISES = f"with bus:\n print('ready'); input(); raise KeyError('{SECRET}')"
RAISES_WITHOUT_BLOCK = f"bus.publish('readings', 1); print('ready'); input(); raise KeyError('{SECRET}')"
MAILER = """with bus:
 bus.consume('mail', lambda message: 1 / message.value, queue='mailing', retries=0)
 print('ready'); bus.wait()"""
ENQUEUES = "with bus:\n bus.enqueue('mail', {}); print('ready')"
CAMERA = """with bus:
 print('ready')
 while True: bus.publish('frames', bytes(1_000_000)); time.sleep(1 / 28)"""
VIEWER = "with bus:\n bus.on('frames', lambda _: time.sleep({})); print('ready'); bus.wait()"
RECORD_HEADLINES = """() => {
    window.levels = new Set()
    const note = () => document.querySelectorAll("#sentences li.bad").forEach(each => levels.add(each.innerText))
    new MutationObserver(note).observe(sentences, { childList: true, subtree: true, characterData: true })
}"""


class Place(NamedTuple):
    """A host: the prefix of its commands, its settings, and the further arguments of its Buses."""

    prefix: Sequence[str]
    settings: dict[str, str]
    options: str = ""


class Site:
    """The programs of one system, and the tools that look at them."""

    def __init__(self, stack: ExitStack, folder: Path, here: Place, there: Place, hub: str = "hub") -> None:
        self.tool_settings: dict[str, str] = {}
        self._stack, self._folder, self._here, self._there = stack, folder, here, there
        self.start(hub, IDLE, place=here)

    def _run(self, place: Place, *arguments: str, **settings: str) -> subprocess.Popen[str]:
        command = [*place.prefix, sys.executable, "-u", *arguments]
        environment = os.environ | place.settings | settings
        pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        process = self._stack.enter_context(
            subprocess.Popen(command, cwd=self._folder, env=environment, text=True, **pipes)
        )
        self._stack.callback(process.kill)
        return process

    def start(self, name: str, code: str, store: str | None = None, place: Place | None = None) -> Any:
        place = place or self._there
        bus = f"zc.Bus('plant', name={name!r}, store={store!r}, {place.options})"
        process: Any = self._run(place, "-c", f"import time, zmqcluster as zc\nbus = {bus}\n{code}")
        assert process.stdout.readline() == "ready\n"
        return process

    def tool(self, *arguments: str) -> Any:
        return self._run(self._here, "-m", "zmqcluster", *arguments, **self.tool_settings)

    def open_dashboard(self, browser: Any) -> Any:
        page = open_page(browser, self.tool("dashboard", "--port", "0").stdout.readline().strip()).page
        self._stack.callback(page.close)
        return page


def end(process: Any, number: signal.Signals = signal.SIGTERM) -> None:
    process.send_signal(number)
    process.wait(WITHIN_S)


def crash(process: Any) -> None:
    process.communicate("\n", WITHIN_S)
    assert process.returncode == 1


class System(NamedTuple):
    events: Callable[[Site], Iterator[None]]
    verdict: str
    words: str


SYSTEMS: dict[str, System] = {}


def row(verdict: str, words: str = "All is well") -> Callable[[Callable[[Site], Iterator[None]]], None]:
    return lambda events: SYSTEMS.update({events.__name__: System(events, verdict, words)})


# --- healthy


@row("well")
def orderly_stops(site: Site) -> Iterator[None]:
    programs = [site.start("oven", IDLE), site.start("mixer", IDLE)]
    yield
    end(programs[0])
    end(programs[1], signal.SIGINT)


@row("well")
def failed_job_that_then_succeeds(site: Site) -> Iterator[None]:
    crash(site.start("report", RAISES))
    site.start("report", "with bus:\n print('ready')").wait(WITHIN_S)
    yield


@row("well")
def viewer_that_keeps_up(site: Site) -> Iterator[None]:
    site.start("viewer", VIEWER.format(0))
    yield
    site.start("camera", CAMERA)


@row("well")
def empty_queue_without_consumer(site: Site) -> Iterator[None]:
    mailer = site.start("mailer", MAILER, "mail.db")
    yield
    end(mailer)


@row("well")
def consumer_on_postgres(site: Site) -> Iterator[None]:
    store = new_database()
    site.start("mailer", MAILER, store)
    yield
    site.start("signup", ENQUEUES.format(1), store).wait(WITHIN_S)


# --- broken


@row("problem", "oven went down .* It raised KeyError")
def exception(site: Site) -> Iterator[None]:
    oven = site.start("oven", RAISES)
    yield
    crash(oven)


@row("problem", "oven went down .* It raised KeyError")
def exception_without_block(site: Site) -> Iterator[None]:
    oven = site.start("oven", RAISES_WITHOUT_BLOCK)
    yield
    crash(oven)


@row("problem", "oven keeps going down: at least 3 times .* it raised KeyError")
def crashes_and_restarts(site: Site) -> Iterator[None]:
    yield
    for _ in range(3):
        crash(site.start("oven", RAISES))
    site.start("oven", IDLE)


@row("problem", "oven went down .* Its process ended")
def kill(site: Site) -> Iterator[None]:
    oven = site.start("oven", IDLE)
    yield
    end(oven, signal.SIGKILL)
    site.start("mixer", IDLE)  # which removes the files of the killed program


@row("problem", "oven (is silent|is suspect|does not answer|went down)")
def freeze(site: Site) -> Iterator[None]:
    oven = site.start("oven", IDLE)
    yield
    oven.send_signal(signal.SIGSTOP)


def _filled_after_consumer(site: Site, store: str, arguments: str) -> Iterator[None]:
    mailer = site.start("mailer", MAILER, store)
    yield
    end(mailer)
    site.start("signup", ENQUEUES.format(arguments), store).wait(WITHIN_S)


@row("problem", "no program consumes the stored queue 'mailing' in 'plant'. It has 1 message,")
def queue_without_consumer(site: Site) -> Iterator[None]:
    return _filled_after_consumer(site, "mail.db", "1")


@row("problem", "no program consumes the stored queue 'mailing' in 'plant'. It has 1 message with a delay")
def delayed_message_without_consumer(site: Site) -> Iterator[None]:
    return _filled_after_consumer(site, "mail.db", "1, delay_s=3600")


@row("problem", "no program consumes the stored queue 'mailing' in 'plant'. It has 1 message,")
def queue_on_postgres_without_consumer(site: Site) -> Iterator[None]:
    site.tool_settings["ZMQCLUSTER_STORE"] = store = new_database()
    return _filled_after_consumer(site, store, "1")


@row("problem", r"has given up on 1 message .* queues --store \S+mail.db")
def dead_letter_without_programs(site: Site) -> Iterator[None]:
    yield
    waits = "\n while not bus.stored_queue('mailing').counts().failed: time.sleep(0.05)"
    fails = MAILER.replace("bus.wait()", f"bus.enqueue('mail', 0){waits}")
    assert site.start("mailer", fails, "mail.db").wait(WITHIN_S) == 0


# --- uncertain


@row("attention", "PostgreSQL store that signup has used, so its queues cannot be counted")
def postgres_that_the_tools_cannot_read(site: Site) -> Iterator[None]:
    return _filled_after_consumer(site, new_database(), "1")


@row("attention", "camera has waited .* room in the subscription of viewer")
def viewer_that_slows_the_camera(site: Site) -> Iterator[None]:
    site.start("viewer", VIEWER.format(1 / 18))
    yield
    site.start("camera", CAMERA)


def check(system: System, site: Site, browser: Any) -> None:
    """Check a dashboard that was open before the events, one that starts after them, and the two commands."""
    words = re.compile(system.words.replace(" ", r"\s*"), re.DOTALL)
    events = system.events(site)
    next(events)
    early = site.open_dashboard(browser)
    expect(early.locator("#sentences")).to_contain_text("All is well", timeout=1000 * WITHIN_S)
    early.evaluate(RECORD_HEADLINES)
    next(events, None)
    for page in (early, site.open_dashboard(browser)):
        expect(page.locator("#sentences")).to_contain_text(words, timeout=1000 * WITHIN_S)
        assert SECRET not in page.content()

    deadline_s = time.monotonic() + WITHIN_S
    while (found := json.loads(site.tool("topics").stdout.read()))["verdict"] != system.verdict:
        assert system.verdict != "problem" and time.monotonic() < deadline_s, found["findings"]
        assert found["verdict"] != "problem", found["findings"]  # a busy machine may cause a passing doubt
    doctor = site.tool("doctor")
    said = doctor.stdout.read()
    assert doctor.wait() == (20 if system.verdict == "problem" else 0), said
    if system.verdict == "well":
        assert "nothing is wrong" in said and early.evaluate("[...levels]") == []
    else:
        assert "nothing is wrong" not in said and words.search(said), said
        assert words.search(" ".join(f"{each['text']} {each['command']}" for each in found["findings"]))
