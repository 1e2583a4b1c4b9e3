"""Broadcasts of scripts, and to hidden nodes, between real processes."""

from __future__ import annotations

import signal

import pytest

from tests.support.bus.chat_site import chat_site
from tests.support.node_process import free_name
from tests.support.releases import NEW

pytestmark = pytest.mark.cluster

PROGRAM = "tests.support.bus.feed_program"


@pytest.fixture
def site():
    with chat_site([free_name("a"), free_name("b")]) as started:
        yield started


def start_nodes(site):
    for name in site.nodes:
        site.spawn(name, [NEW], PROGRAM, "node", name, *site.nodes)
    for name in site.nodes:
        site.expect(name, "members", 2)


def run_script(site, block):
    """Return its exit code, and the nodes that its error names."""
    script = site.spawn("script", [NEW], PROGRAM, block, "hello", *site.nodes)
    output, _ = script.communicate(timeout=60)
    return script.returncode, output.strip()


def test_script_reaches_all_nodes_or_fails_with_the_one_that_is_frozen(site):
    a, b = site.nodes
    start_nodes(site)
    assert run_script(site, "with") == (0, "")
    for name in site.nodes:
        site.expect(name, "heard", {"script": ["hello"]})
    site.processes[b].send_signal(signal.SIGSTOP)
    site.processes[a].kill()
    assert run_script(site, "with") == (1, f"{a}, {b}")


@pytest.mark.parametrize(("block", "code"), [("async", 1), ("lifespan", 0)])
def test_script_that_reaches_no_node_fails_but_a_web_server_does_not(site, block, code, capfd):
    assert run_script(site, block)[0] == code
    assert f"its broadcasts may not have reached {', '.join(site.nodes)}" in capfd.readouterr().err


def test_hidden_node_hears_its_topic_and_its_group(site):
    a, _ = site.nodes
    start_nodes(site)
    site.spawn("tool", [NEW], PROGRAM, "hidden", free_name("tool"), a)
    site.expect("tool", "peers", [a])
    for _ in range(100):  # the subscription takes a moment to reach that node
        site.ask(a, "publish 2")
        if (heard := set(site.ask("tool", "heard").get(a, ()))) == {0, 1}:
            break
    assert heard == {0, 1}
