"""examples/agent with its Procfile, real nodes and a real browser."""

import json
import os
import re
import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import takewhile
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.command_line.launcher import Up, living, up
from tests.support.node_process import await_text, free_port
from tests.support.readme import ROOT
from tests.support.web.browser import chromium, expect, open_page

pytestmark = pytest.mark.cluster

AGENT = ROOT / "examples/agent"
MARKUP = "<img src=x onerror=alert(1)> ☕"
WITHIN_MS = 30_000  # on a busy machine

# Appended to a copy of the example: the model waits in mid-sentence while the file "hold" exists.
HELD_MODEL = """
from pathlib import Path


async def held(messages, info):
    assert [each.kind for each in messages] == ["request", "response"] * (len(messages) // 2) + ["request"]
    async for token in stream(messages, info):
        yield token
        if token == "“fail”, ":
            raise RuntimeError("the model is down")
        while token == "Kill " and Path("hold").exists():
            await asyncio.sleep(0.01)


scripted_model = FunctionModel(stream_function=held)
"""


@contextmanager
def running(folder: Path, port: int) -> Iterator[Up]:
    """Run a copy of the example in ``folder``, with its output in the file ``log``."""
    shutil.copytree(AGENT, folder, ignore=shutil.ignore_patterns("agent.db*", "ticket-*"))
    with (folder / "scripted.py").open("a", encoding="utf-8") as program:
        program.write(HELD_MODEL)
    with up(folder, UVICORN_PORT=str(port), SECONDS_PER_WORD="0", AGENT_MODEL="") as system:
        yield system


def ask_until_mid_sentence(page: Any, folder: Path, question: str) -> Path:
    """Return the ticket that the tool has opened."""
    before = set(folder.glob("ticket-*"))
    (folder / "hold").touch()
    page.fill("#question", question)
    page.press("#question", "Enter")
    expect(page.locator(".open .answer")).to_have_text(re.compile(r" Kill $"), timeout=WITHIN_MS)
    (ticket,) = set(folder.glob("ticket-*")) - before
    assert ticket.read_text(encoding="utf-8") == question
    return ticket


def await_whole_answer(page: Any, question: str, ticket: Path) -> None:
    expect(page.locator(".open")).to_have_count(0, timeout=WITHIN_MS)
    assert page.locator(".answer").last.text_content() == (
        f"You wrote “{question}”, so I have opened {ticket.name[:13]}. "
        "Kill my node while I am writing, and another node gives you the whole answer, without a second ticket. "
    )


def read_events(address: str, last_event_id: str, last_text: str) -> list[str]:
    """Return the lines of the event stream before the one that has ``last_text``."""
    with httpx.stream("GET", address, headers={"Last-Event-ID": last_event_id}, timeout=30, trust_env=False) as stream:
        lines = (line for line in stream.iter_lines() if line not in ("", ":"))
        return list(takewhile(lambda line: last_text not in line, lines))


def test_the_python_is_short() -> None:
    assert len((AGENT / "agent.py").read_text(encoding="utf-8").splitlines()) < 120


@pytest.mark.always
def test_answer_survives_a_kill_and_a_reload_and_can_be_stopped(tmp_path: Path) -> None:
    folder, port = tmp_path / "agent", free_port()
    with chromium() as browser, running(folder, port) as system:
        for started in ("Uvicorn running", *(f"agent{each}@127.0.0.1 is up" for each in ("", "-2", "-3"))):
            await_text(folder / "log", started)
        opened = open_page(browser, f"http://127.0.0.1:{port}/?chat=ada")
        page, chat = opened.page, f"http://127.0.0.1:{port}/chats/ada"

        ticket = ask_until_mid_sentence(page, folder, MARKUP)
        written_ns, half = ticket.stat().st_mtime_ns, page.text_content(".answer")
        expect(page.locator("#status")).to_contain_text("Answering", timeout=WITHIN_MS)
        killed = page.text_content("#status code")
        os.kill(int(killed.removeprefix("kill -9 ")), signal.SIGKILL)
        expect(page.locator(".note")).to_contain_text("began again", timeout=WITHIN_MS)
        expect(page.locator(".answer")).to_have_text(half, timeout=WITHIN_MS)
        expect(page.locator("#status code")).not_to_have_text(killed, timeout=WITHIN_MS)
        (folder / "hold").unlink()
        await_whole_answer(page, MARKUP, ticket)
        assert [(each, each.stat().st_mtime_ns) for each in folder.glob("ticket-*")] == [(ticket, written_ns)]
        expect(page.locator("img")).to_have_count(0)

        ticket = ask_until_mid_sentence(page, folder, "reload")
        shown = page.text_content("main")
        page.reload()
        expect(page.locator("main")).to_have_text(shown, timeout=WITHIN_MS)
        (folder / "hold").unlink()
        await_whole_answer(page, "reload", ticket)

        ask_until_mid_sentence(page, folder, "stop")
        page.click("#cancel")
        expect(page.locator(".note").last).to_have_text("Stopped.", timeout=WITHIN_MS)
        (folder / "hold").unlink()
        expect(page.locator("#status")).to_contain_text("Idle", timeout=WITHIN_MS)
        assert "Traceback" not in (folder / "log").read_text(encoding="utf-8")

        page.fill("#question", "fail")
        page.click("#send")
        expect(page.locator(".note").last).to_have_text("The answer failed.", timeout=WITHIN_MS)
        expect(page.locator(".question")).to_have_text([MARKUP, "reload", "stop", "fail"])
        assert page.locator(".answer").nth(2).text_content().endswith(" Kill ")
        assert opened.errors == []
        await_text(folder / "log", "RuntimeError: the model is down")  # so the roles alternate after a Stop

        lines = read_events(f"{chat}/events", "", "The answer failed.")
        kinds = [json.loads(line.removeprefix("data: "))[0] for line in lines[::2]]
        assert " ".join(kind for kind in kinds if kind != "token") == (
            "user tool try try assistant user tool try assistant user tool try stopped user tool try try try"
        )
        assert read_events(f"{chat}/events", lines[1].removeprefix("id: "), "The answer failed.") == lines[2:]
        assert read_events(f"{chat}/events", "garbage", "data") == ["event: reset"]

        node = httpx.get(chat, trust_env=False).json()["pid"]
        system.interrupt()  # while the page is open
        assert system.wait() == 0 and living([node]) == []
