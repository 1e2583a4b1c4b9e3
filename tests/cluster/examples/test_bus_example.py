"""The example of a message bus, and the page that leads to it, with real processes."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.command_line.commands import CommandHost, command_host
from tests.support.command_line.launcher import up
from tests.support.readme import ROOT

pytestmark = pytest.mark.cluster

EXAMPLE = ROOT / "examples/bus/bus.py"
# The second page continues the first, and uses its programs.
PAGE = "".join((ROOT / page).read_text(encoding="utf-8") for page in ("docs/bus/start.md", "docs/servers/start.md"))
NEW_USER = {"ZMQCLUSTER_COOKIE": None, "XDG_CONFIG_HOME": None}


@pytest.fixture
def host(tmp_path: Path) -> Iterator[CommandHost]:
    with command_host(tmp_path) as opened:
        yield opened


@contextmanager
def python(host: CommandHost, *arguments: Any, **changes: str | None) -> Iterator[subprocess.Popen[str]]:
    environment = host.environment(PYTHONUNBUFFERED="1", PYTHONWARNINGS="error", **changes)
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "start_new_session": True}
    with subprocess.Popen([sys.executable, *arguments], env=environment, cwd=host.run_dir, text=True, **pipes) as child:
        try:
            yield child
        finally:
            child.kill()


def test_example_is_short() -> None:
    assert len(EXAMPLE.read_text(encoding="utf-8").splitlines()) < 150


def test_example_survives_the_kill_and_ignores_the_users_cluster(host: CommandHost) -> None:
    """``communicate`` returns only when each process that has inherited the pipes has ended."""
    namesake = host.node("metals@127.0.0.1", "--local")
    assert namesake.ready
    (host.run_dir / "zmqcluster.toml").write_text("not a setting", encoding="utf-8")
    with python(host, EXAMPLE, ZMQCLUSTER_HEALTH="not an address") as example:
        out, err = example.communicate(timeout=100)
    assert (example.returncode, err) == (0, "")
    header, *lines = out.splitlines()
    assert header in PAGE
    assert re.fullmatch(r"kill -9 \d+ \(pricer-1\)", lines.pop(5))
    rows = [dict(zip(header.split()[1:], line.replace(",", "").split(), strict=True)) for line in lines]
    assert [row["pricer-1"] == "-" for row in rows] == [False] * 5 + [True] * 5
    for name in ("energy", "metals", "gold-desk", "euro-desk", "pricer-2"):
        assert sum(int(row[name]) for row in rows[6:]) > 0
    assert not re.search(r"table|pricer|desk|energy|cookie", namesake.log.read_text())


def test_example_leaves_no_process_after_ctrl_c(host: CommandHost) -> None:
    with python(host, EXAMPLE) as example:
        assert example.stdout.readline().startswith("per second")
        os.killpg(example.pid, signal.SIGINT)  # as a terminal does
        _, err = example.communicate(timeout=60)
    assert (example.returncode, err) == (0, "")


def save_programs(host: CommandHost) -> None:
    for name, program in re.findall(r"`(\w+\.py)`:\n\n```python program\n(.*?)```", PAGE, re.DOTALL):
        (host.run_dir / name).write_text(program, encoding="utf-8")


def test_programs_of_the_page_do_what_it_says(host: CommandHost) -> None:
    save_programs(host)
    tick = PAGE.partition("$ python desk.py\n")[2].partition("```")[0]
    with ExitStack() as stack:
        feed, desk = (stack.enter_context(python(host, name, **NEW_USER)) for name in ("feed.py", "desk.py"))
        assert [desk.stdout.readline(), desk.stdout.readline()] == [tick, tick]
        with python(host, "-m", "zmqcluster", "tap", "market", **NEW_USER) as tap:
            assert json.loads(tap.stdout.readline())["message"]["price"] in ("2650.00", "2450.10")
        feed.kill()
        feed.wait()
        stack.enter_context(python(host, "feed.py", **NEW_USER))
        assert next(line for line in desk.stdout if line != tick) == "some ticks may be missing\n"
        assert tick in desk.stdout


def check_requests(host: CommandHost, heading: str) -> None:
    section = PAGE.partition(f"## {heading}")[2].partition("\n## ")[0]
    asked = re.findall(r"^\$ python ask\.py (\w+)\n(.*\n)", section, re.MULTILINE)
    assert asked
    for metal, shown in asked:
        with python(host, "ask.py", metal, **NEW_USER) as ask:
            assert ask.communicate(timeout=60)[0] == shown


def test_service_of_the_page_shares_its_work(host: CommandHost) -> None:
    save_programs(host)
    with python(host, "pricer.py", "one", **NEW_USER), python(host, "pricer.py", "two", **NEW_USER) as two:
        with python(host, "buyer.py", **NEW_USER) as buyer:
            for name in ("one", "two"):
                assert f"tin costs 29, says {name}\n" in buyer.stdout
            two.send_signal(signal.SIGINT)
            assert two.wait(60) == 0
            assert all(buyer.stdout.readline().startswith("tin costs 29") for _ in range(3))
        check_requests(host, "Call a service")


def test_procfile_of_the_page_runs_its_programs(host: CommandHost) -> None:
    save_programs(host)
    (host.run_dir / "Procfile").write_text(PAGE.partition("```procfile\n")[2].partition("```")[0], encoding="utf-8")
    arguments, _, _, *shown = PAGE.partition("$ python -m zmqcluster up ")[2].partition("```")[0].splitlines()
    with up(host.run_dir, *arguments.split()) as system:
        for line in shown:
            system.expect(re.escape(line))
        system.interrupt()
        assert system.wait() == 0
        assert system.stopped() == ["feed", "desk", "buyer", "pricer", "pricer"]


def test_server_of_the_page_is_restarted(host: CommandHost) -> None:
    save_programs(host)
    with python(host, "counting_pricer.py", **NEW_USER) as pricer:
        check_requests(host, "Let the supervisor")
        pricer.send_signal(signal.SIGINT)
        assert "KeyError" in pricer.communicate(timeout=60)[1]
        assert pricer.returncode == 0
