"""In a real browser, the dashboard calls no broken system healthy, and shows no old figures as live.

Each test has its own programs and its own dashboard. They share the browser.
"""

import json
import re
import shlex
import signal
import sqlite3
import subprocess
import time
from contextlib import ExitStack, closing

import pytest

from tests.cluster.dashboard.test_bus_page import SHOWN_MS_MAX, first_line, kill
from tests.support.releases import NEW, OLD, needs_release
from tests.support.web.browser import chromium, expect, open_page, unreached_by_tab

pytestmark = pytest.mark.cluster

IDLE = "import sys, zmqcluster as zc; bus = zc.Bus('plant', name=sys.argv[1]); print('ready'); bus.wait()"
TICKER = """
import time, zmqcluster as zc
with zc.Bus("plant", name="ticker") as bus:
    print("ready")
    while True:
        bus.publish("ticks", 1)
        time.sleep(0.05)
"""
CAMERA = """
import sys, zmqcluster as zc
with zc.Bus("plant", name="camera") as bus:
    print("ready")
    while True:
        bus.publish("frames", bytes(1_000_000), **({"wait": True} if sys.argv[1] == "True" else {}))
"""
VIEWER = """
import sys, time, zmqcluster as zc
with zc.Bus("plant", name="viewer") as bus:
    bus.on("frames", lambda _: time.sleep(float(sys.argv[1])), queue=sys.argv[2] or None)
    print("ready")
    bus.wait()
"""
BILLING = """
import sys, zmqcluster as zc
with zc.Bus("plant", name="billing", store=sys.argv[1]) as bus:
    bus.consume("invoices", lambda message: 1 / 0, queue="mailing", retries=0)
    bus.enqueue("invoices", 1, id="invoice-1")
    print("ready")
    bus.wait()
"""
PRICER = """
import zmqcluster as zc
bus = zc.AsyncBus("plant")
class Pricer(zc.GenServer):
    async def init(self):
        await bus.serve("quote", self.quote)
    @zc.call
    def quote(self, kind):
        raise {"key": KeyError, "value": ValueError}[kind]("no quote")
async def main():
    await zc.Supervisor.start_link([bus, Pricer], max_restarts=100)
    print("ready")
    await zc.forever()
zc.run(main, name="pricer@127.0.0.1", topologies=[zc.Local()])
"""
ASKER = """
import contextlib, zmqcluster as zc
with zc.Bus("plant", name="asker") as bus:
    print("ready")
    for kind in input().split():
        with contextlib.suppress(Exception):
            bus.request("quote", kind)
    bus.wait()
"""
SHOP = """
import zmqcluster as zc
class Till(zc.GenServer):
    pass
async def main():
    tills = zc.ClusterSupervisor("tills")
    await zc.Supervisor.start_link([tills])
    await tills.ensure("first", Till)
    print("ready")
    await zc.forever()
zc.run(main, name="shop@127.0.0.1", topologies=[zc.Local()])
"""
FROZEN_S = 6  # longer than a view is current
SET_HIDDEN = """hidden => {
    Object.defineProperty(document, "hidden", { value: hidden, configurable: true })
    document.dispatchEvent(new Event("visibilitychange"))
}"""
SELECTION = "getSelection().toString()"


class Host:
    """Programs with their own run directory, and a page that shows them."""

    def __init__(self, browser, stack, folder):
        self._browser, self._stack, self._folder = browser, stack, folder

    def _start(self, *arguments, python=NEW):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        process = subprocess.Popen([python, "-u", *arguments], cwd=self._folder, text=True, **pipes)
        self._stack.callback(lambda: process.stdout.closed or kill(process))
        return process

    def start(self, program, *arguments, python=NEW):
        process = self._start("-c", program, *arguments, python=python)
        assert first_line(process) == "ready"
        return process

    def open(self):
        self.dashboard = self._start("-m", "zmqcluster", "dashboard", "--port", "0")
        self.opened = open_page(self._browser, first_line(self.dashboard))
        self.page = self.opened.page
        self._stack.callback(self.page.close)
        return self.page

    def shows(self, text, part="#sentences"):
        expect(self.page.locator(part)).to_contain_text(text, timeout=SHOWN_MS_MAX)

    def wait_for_views(self, count):
        for _ in range(count):
            clock = self.page.locator("#clock")
            expect(clock).not_to_have_text(clock.inner_text(), timeout=SHOWN_MS_MAX)


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture
def host(browser, tmp_path_factory, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path_factory.mktemp("run")))
    with ExitStack() as stack:
        yield Host(browser, stack, tmp_path_factory.mktemp("programs"))


@pytest.mark.parametrize(
    ("wait", "viewer", "awaited"),
    [(None, ("0.1", ""), "the subscription of viewer"), (True, ("3", "eyes"), "the queue group 'eyes' (viewer)")],
    ids=["by default", "queue group"],
)
def test_a_held_up_publisher_is_in_the_headline_with_its_topic_and_the_slow_program(host, wait, viewer, awaited):
    host.start(VIEWER, *viewer)
    host.start(CAMERA, str(wait))
    page = host.open()
    host.shows(f"to publish 'frames' in 'plant': it needs room in {awaited}")
    for _ in range(4):
        host.wait_for_views(1)
        assert "camera has waited" in page.locator("#sentences").inner_text()


def test_a_handler_that_raises_is_in_the_headline(host):
    host.start(TICKER)
    host.start(IDLE.replace("print(", "bus.on('ticks', lambda tick: 1 / 0); print("), "divider")
    host.open()
    host.shows(re.compile("the handler of 'ticks' in 'plant' raises .* see the log of divider"))


def test_a_selection_a_slow_click_and_the_focus_survive_while_the_page_stays_live(host):
    host.start(TICKER)
    other = host.start(IDLE, "other")
    page = host.open()
    host.shows("ticks", "#topics")
    page.locator("#topics td span").first.dblclick(position={"x": 5, "y": 10})
    assert page.evaluate(SELECTION).strip() == "ticks"
    kill(other)
    host.shows("other went down")
    assert page.evaluate(SELECTION).strip() == "ticks"

    for button in (page.locator(".program.senders"), page.locator("#nodes").get_by_role("button", name="ticker")):
        button.hover()
        page.mouse.down()
        host.wait_for_views(2)
        page.mouse.up()
        host.shows("OS process", "#details")
        host.wait_for_views(2)
        page.keyboard.press("Escape")
        expect(button).to_be_focused()
    page.keyboard.press("Shift+Tab")
    host.wait_for_views(2)
    expect(page.locator("#nodes").get_by_role("button", name="other")).to_be_focused()
    assert host.opened.errors == []


def test_a_frozen_or_ended_server_and_a_page_that_has_slept_mark_the_figures_as_old(host):
    host.start(TICKER)
    page = host.open()
    host.shows("All is well")
    host.dashboard.send_signal(signal.SIGSTOP)
    host.shows("The figures below are old")
    host.dashboard.send_signal(signal.SIGCONT)
    host.shows("All is well")
    expect(page.locator("#page")).not_to_have_class(re.compile("old"))

    page.evaluate(SET_HIDDEN, True)
    kill(host.dashboard)
    shown_at_once = page.evaluate(f"""() => {{
        const now = Date.now
        Date.now = () => now() + 3_600_000;
        ({SET_HIDDEN})(false)
        return document.getElementById("sentences").innerText
    }}""")
    assert "The figures below are old: the last update was 60 min ago" in shown_at_once
    expect(page.locator("#page")).to_have_class(re.compile("old"))


def test_an_old_page_is_pale_and_a_click_says_why_it_fails(host):
    host.start(TICKER)
    page = host.open()
    host.shows("All is well")
    host.page.context.clear_cookies()  # as for a dashboard that was restarted with a new token
    host.shows("The figures below are old")
    assert page.locator("section.nodes").evaluate("each => getComputedStyle(each).opacity") == "0.4"
    page.locator("#nodes").get_by_role("button", name="ticker").click()
    host.shows("open the URL that it printed", "#details")


def test_tab_reaches_every_control(host):
    host.start(SHOP)
    host.start(TICKER.replace('name="ticker"', 'name="ticker", topologies=[zc.Local()]'))
    page = host.open()
    host.shows("ticks", "#flows")
    expect(page.get_by_role("button", name="node shop, up")).to_be_visible()
    assert unreached_by_tab(page) == unreached_by_tab(page, "Shift+Tab") == []


def test_a_name_that_runs_from_right_to_left_stays_in_one_piece(host):
    host.start(TICKER.replace("ticks", "טמפרטורה"))
    page = host.open()
    host.shows("טמפרטורה", "#flows")
    assert page.locator(".flow b span").all_inner_texts() == ["טמפרטורה"]


def test_a_frozen_program_is_in_the_headline_until_it_resumes(host):
    ticker = host.start(TICKER)
    host.start(IDLE, "other")
    page = host.open()
    host.shows("All is well: 2 programs run.")
    ticker.send_signal(signal.SIGSTOP)
    host.shows(re.compile("ticker is (silent|suspect)"))
    for _ in range(8):  # on a busy machine, these views last until the program is declared down
        host.wait_for_views(1)
        assert re.search("ticker (is|went down)", page.locator("#sentences").inner_text())
    host.open()  # a dashboard that has never reached it
    host.shows("ticker is silent")
    ticker.send_signal(signal.SIGCONT)
    host.shows("All is well: 2 programs run.")


def test_a_killed_program_stays_until_it_is_restarted_and_one_that_ends_does_not(host):
    host.start(IDLE, "steady")
    killed, ending = host.start(IDLE, "killed"), host.start(IDLE, "ending")
    host.open()
    host.shows("All is well: 3 programs run.")
    ending.terminate()
    host.shows("All is well: 2 programs run.")
    kill(killed)
    host.shows("killed went down")
    host.shows("killeddown", "#nodes")
    host.start(IDLE, "killed")
    host.shows("All is well: 2 programs run.")
    host.shows("killed is up", "#events")


def test_programs_with_new_names_appear_after_all_were_killed(host):
    old = host.start(IDLE, "old")
    host.open()
    host.shows("All is well")
    kill(old)
    host.shows("No node can be reached")
    host.start(IDLE, "new")
    host.shows("newup", "#nodes")


def test_a_queue_outlives_its_only_consumer_and_the_copied_command_shows_its_dead_letter(host, tmp_path):
    billing = host.start(BILLING, "our store.db")
    host.start(IDLE, "other")
    page = host.open()
    host.shows("has given up on 1 message")
    assert "`" not in page.locator("#sentences").inner_text()
    page.locator("#sentences").get_by_role("button", name="Copy").click()
    python, *arguments = shlex.split(page.evaluate(SELECTION))
    listed = subprocess.run([NEW, *arguments], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert python == "python" and "invoice-1" in listed.stdout

    kill(billing)
    host.shows("no program consumes the stored queue 'mailing'")
    host.shows("has given up on 1 message")
    host.shows("our store.db")


def test_a_store_that_cannot_be_read_is_in_the_headline(host, tmp_path):
    host.start(BILLING, str(tmp_path / "store.db"))
    host.open()
    host.shows("mailing", "#stored-queues")
    with closing(sqlite3.connect(tmp_path / "store.db", timeout=60)) as store:
        store.execute("DROP TABLE zmqcluster_queues")
    host.shows("billing cannot count the stored queues")
    host.shows(re.compile(r"mailing.*counted \d+ s ago"), "#stored-queues")
    assert "no program consumes" not in host.page.locator("#sentences").inner_text()


@pytest.mark.parametrize("python", [NEW, pytest.param(OLD, marks=needs_release)], ids=["this", "last"])
def test_the_tools_find_a_named_cluster_from_any_folder(host, monkeypatch, python):
    with monkeypatch.context() as settings:
        settings.setenv("ZMQCLUSTER_CLUSTER", "auction")
        host.start(IDLE, "bidder", python=python)
        host.start(PRICER, python=python)

    def output(*arguments):
        return subprocess.run([NEW, "-m", "zmqcluster", *arguments], capture_output=True, check=True).stdout

    assert [each["state"] for each in json.loads(output("ls", "--json"))] == ["up", "up"]
    assert len(json.loads(output("ls", "bidder", "--json"))) == 2
    assert len(json.loads(output("topics"))["scopes"]["plant"]) == 2
    host.open()
    host.shows("All is well: 2 programs run.")
    host.shows("Cluster auction", "#page .cluster")


def test_each_exception_of_a_crashing_server_has_its_own_count(host):
    host.start(PRICER)
    asker = host.start(ASKER)
    page = host.open()
    host.shows("All is well")
    print("key key key key value value", file=asker.stdin, flush=True)
    host.shows("4 times KeyError: 'no quote'; 2 times ValueError: no quote")
    host.shows("KeyError: 'no quote' (4 times)", "#events")
    host.wait_for_views(2)
    assert "handle_call" not in page.locator("#page").inner_text()


def test_a_page_that_thaws_does_not_take_the_views_that_have_waited_for_live_ones(host):
    host.start(TICKER)
    page = host.open()
    host.shows("All is well")
    page.on("dialog", lambda _: None)  # without a listener, playwright dismisses it
    with page.expect_event("dialog") as alert:  # no script runs while it is open
        page.evaluate("setTimeout(() => { window.frozenAt = clock.innerText; alert() })")
    time.sleep(FROZEN_S)
    kill(host.dashboard)
    alert.value.dismiss()
    host.shows("The figures below are old")
    assert page.evaluate("clock.innerText === frozenAt")


def test_the_counts_of_a_frozen_node_are_shown_with_their_age(host):
    node = host.start(SHOP)
    host.open()
    host.shows("All is well: one node runs, one worker runs.")
    node.send_signal(signal.SIGSTOP)
    host.shows(re.compile(r"shop(silent|suspect)1 \(\d+ s ago\)"), "#nodes")
    host.shows(re.compile("shop is (silent|suspect)"))
    node.send_signal(signal.SIGCONT)
    host.shows("All is well")
    assert "ago" not in host.page.locator("#nodes").inner_text()
