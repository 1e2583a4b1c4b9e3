"""Programs of the README and the docs that need a terminal each, run as the pages describe."""

import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.bus.queue_scripts import await_value
from tests.support.node_process import free_port
from tests.support.platforms import needs_loopback_network
from tests.support.readme import ROOT, blocks, manual, shown_output

pytestmark = pytest.mark.cluster


@contextlib.contextmanager
def terminal(program: Path, *arguments: str, pass_fds: tuple[int, ...] = ()) -> Iterator[subprocess.Popen[str]]:
    environment = {
        **os.environ,
        "PYTHONPATH": str(ROOT),
        "PYTHONUNBUFFERED": "1",
        "ZMQCLUSTER_RUN_DIR": str(program.parent),
    }
    command = [sys.executable, program, *arguments]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, text=True, env=environment, cwd=program.parent, pass_fds=pass_fds
    ) as opened:
        try:
            yield opened
        finally:
            opened.kill()


def saved(page: str, *files: Path, hosts: str = "10.0.0.") -> None:
    """Save the programs of a page or section as ``files``, with ``hosts`` in place of the addresses in the examples."""
    programs = re.findall(r"```python program\n(.*?)```", manual(page), re.DOTALL)
    for file, program in zip(files, programs, strict=True):
        file.write_text(program.replace("10.0.0.", hosts), encoding="utf-8")


def test_desk_of_the_readme_prints_the_ticks_of_its_feed(tmp_path: Path) -> None:
    publisher, subscriber, *_ = blocks("python")
    (tmp_path / "feed.py").write_text(publisher, encoding="utf-8")
    (tmp_path / "desk.py").write_text(subscriber, encoding="utf-8")
    with terminal(tmp_path / "feed.py"), terminal(tmp_path / "desk.py") as desk:
        assert desk.stdout is not None
        assert desk.stdout.readline() == shown_output(subscriber)


def test_chart_of_the_readme_prints_the_stream_of_its_archive(tmp_path: Path) -> None:
    _, _, service, caller, _ = blocks("python")
    (tmp_path / "archive.py").write_text(service, encoding="utf-8")
    (tmp_path / "chart.py").write_text(caller, encoding="utf-8")
    with terminal(tmp_path / "archive.py"), terminal(tmp_path / "chart.py") as chart:
        lines = chart.communicate(timeout=60)[0].splitlines(keepends=True)
    assert (len(lines), lines[0], chart.returncode) == (3, shown_output(caller), 0)


def test_pricer_of_the_readme_survives_the_kill_of_its_node(tmp_path: Path) -> None:
    feed, pricer = tmp_path / "feed.py", tmp_path / "pricer.py"
    publisher, *_, server = blocks("python")
    feed.write_text(publisher, encoding="utf-8")
    pricer.write_text(server, encoding="utf-8")
    session, _ = blocks("text")
    command, answer_of_a, _, _, answer_of_b = session.splitlines()
    with terminal(feed), terminal(pricer, "a") as a:
        await_answer(tmp_path, command, answer_of_a)
        with terminal(pricer, "b"):
            a.kill()
            await_answer(tmp_path, command, answer_of_b)


def await_answer(folder: Path, command: str, answer: str) -> None:
    """Repeat a command of the README until it prints ``answer``: a new pricer has no price before its first tick."""
    script = folder / "command.py"
    script.write_text("from zmqcluster.__main__ import main\nmain()\n", encoding="utf-8")

    def ask() -> str:
        with terminal(script, *command.removeprefix("$ python -m zmqcluster ").split()) as asked:
            return asked.communicate()[0].strip()

    await_value(ask, answer)


def test_picture_of_the_readme_can_be_taken_again(tmp_path: Path) -> None:
    pytest.importorskip("playwright")
    if shutil.which("chromium") is None:
        pytest.skip("no chromium is installed: apt-get install chromium")
    picture = tmp_path / "dashboard.png"
    subprocess.run([sys.executable, ROOT / "docs/site/dashboard_picture.py", picture], check=True)
    assert picture.read_bytes().startswith(b"\x89PNG")


def test_member_of_a_stored_queue_gets_what_an_ended_script_has_submitted(tmp_path: Path) -> None:
    submit, work = tmp_path / "submit.py", tmp_path / "work.py"
    saved("bus/stored-queues-tutorial.md", submit, work)
    with terminal(submit) as script:
        assert script.wait() == 0
    with terminal(work) as member:
        assert member.stdout is not None
        assert member.stdout.readline() == "processed invoice.pdf\n"
        assert member.stdout.readline() == "processed contract.pdf\n"


def test_greeter_and_greet_programs(tmp_path: Path) -> None:
    greeter, greet = tmp_path / "greeter.py", tmp_path / "greet.py"
    saved("operation/nodes.md#connecting-two-nodes", greeter, greet)
    with terminal(greeter), terminal(greet) as caller:
        assert caller.communicate(timeout=30)[0] == "hello world\n"


@needs_loopback_network
def test_program_for_several_machines_then_all_nodes_are_connected(tmp_path: Path) -> None:
    hosts = f"127.{os.getpid() % 250 + 1}.{os.getpid() // 250 % 250}."
    shop = tmp_path / "shop.py"
    saved("operation/nodes.md#discovery", shop, hosts=hosts)
    nodes = [f"shop@{hosts}{number}" for number in (5, 6, 7)]
    with terminal(shop, nodes[0]) as a, terminal(shop, nodes[1]), terminal(shop, nodes[2]):
        assert a.stdout is not None
        assert a.stdout.readline() == f"{nodes[0]} sees {nodes[1]} {nodes[2]}\n"


def test_application_program_shuts_down_gracefully_on_ctrl_c(tmp_path: Path) -> None:
    saved("servers/supervisor.md#applications", tmp_path / "finance.py")
    with terminal(tmp_path / "finance.py") as program:
        assert program.stdout is not None
        first = program.stdout.readline()
        program.send_signal(signal.SIGINT)
        output = first + program.communicate(timeout=30)[0]
    shown = manual("servers/supervisor.md#applications").partition("Ctrl-C after the first line:")[2]
    assert shown.startswith(f"\n\n```text\n{output}```\n")
    assert program.returncode == 0


def test_watchdog_program_prints_the_stack_of_a_blocked_loop(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    saved("reference/node-rules.md#restarting-a-hung-node", tmp_path / "orders.py")
    text = (tmp_path / "orders.py").read_text(encoding="utf-8")
    hangs = "await asyncio.sleep(0.1)\n    __import__('threading').Event().wait()"
    # Not 2 s, when the node's own watchdog reports: faulthandler can crash on the frames of a thread that is running.
    text = text.replace("HUNG_S = 60", "HUNG_S = 3").replace("await zc.forever()", hangs)
    text = text.replace("127.0.0.1", f"127.0.0.1:{free_port()}")
    (tmp_path / "orders.py").write_text(text, encoding="utf-8")
    with terminal(tmp_path / "orders.py") as program:
        assert program.wait(30) == 1
    assert "in main" in capfd.readouterr().err


def test_web_program_keeps_its_total_after_a_kill(tmp_path: Path) -> None:
    saved("integrations/web.md#a-node-inside-your-program", tmp_path / "web.py")
    (tmp_path / "serve.py").write_text("import uvicorn\nuvicorn.main()\n", encoding="utf-8")
    for total in (10, 20):
        with (
            socket.create_server(("127.0.0.1", 0)) as listener,
            terminal(tmp_path / "serve.py", "web:app", "--fd", str(listener.fileno()), pass_fds=(listener.fileno(),)),
        ):
            url = f"http://127.0.0.1:{listener.getsockname()[1]}/donors/aisha?amount=10"
            with urllib.request.urlopen(url, data=b"", timeout=60) as reply:
                assert json.load(reply) == {"total": total}


def test_web_client_calls_the_workers_of_a_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    saved("integrations/web.md#calling-workers-through-a-client", tmp_path / "shop.py")
    monkeypatch.setenv("ZMQCLUSTER_STORE", "shop.db")
    (tmp_path / "serve.py").write_text("import uvicorn\nuvicorn.main()\n", encoding="utf-8")
    (tmp_path / "command.py").write_text("from zmqcluster.__main__ import main\nmain()\n", encoding="utf-8")
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        terminal(tmp_path / "serve.py", "shop:app", "--fd", str(listener.fileno()), pass_fds=(listener.fileno(),)),
        terminal(tmp_path / "command.py", "node", "shop@127.0.0.1", "--local", "--app", "shop:carts") as node,
    ):
        assert node.stdout is not None
        assert "listens at" in node.stdout.readline()
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/carts/ada?item=tea"
        with urllib.request.urlopen(url, data=b"", timeout=60) as reply:
            assert json.load(reply) == ["tea"]
