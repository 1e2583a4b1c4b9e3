"""A project of Django Channels on our layer: its commands, its tests, and its chat in a browser."""

import os
import re
import signal
from contextlib import ExitStack

import pytest

from tests.support.web.browser import chromium, expect
from tests.support.web.browser_site import WITHIN_S, Site
from tests.support.web.channels_project import ONE_HOST, write_project

WITHIN_MS = 2 * WITHIN_S * 1000
CONFTEST = "import django.test.utils; django.test.utils.setup_test_environment()"  # as pytest-django does
SHELL = """
from asgiref.sync import async_to_sync
from channels.layers import get_channel_layer
layer = get_channel_layer()
async_to_sync(layer.send)("test_channel", {"type": "hello"})
print(async_to_sync(layer.receive)("test_channel"))
own = async_to_sync(layer.new_channel)()
async_to_sync(layer.send)("shouts", {"type": "shout", "text": "hello", "reply_to": own})
print(async_to_sync(layer.receive)(own))
"""


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        write_project(tmp_path, ONE_HOST)
        yield site


@pytest.mark.always
def test_shell_gets_its_own_message_and_the_answer_of_runworker(site):
    site.start("worker", "manage.py", "runworker", "shouts")
    assert site.start("shell", "manage.py", "shell", "-v0", "-c", SHELL).wait() == 0, site.log("shell")
    assert "{'type': 'hello'}\n{'text': 'HELLO'}\n" in site.log("shell")
    assert "Traceback" not in site.log("shell") + site.log("worker")


@pytest.mark.parametrize("command", ["manage.py test checks", "-m pytest checks.py"], ids=["django", "pytest"])
def test_tests_of_the_project_pass(site, command):
    (site.folder / "conftest.py").write_text(CONFTEST)
    assert site.start("tests", *command.split()).wait() == 0, site.log("tests")
    assert re.search("Ran 3 tests|3 passed", site.log("tests"))
    assert "Traceback" not in site.log("tests")


def pid_of(page, other_than=0):
    """Wait until the page is connected to a worker."""
    expect(page.locator("p")).to_have_text(re.compile(rf"^(?!{other_than}$)\d+$"), timeout=WITHIN_MS)
    return int(page.inner_text("p"))


def test_chat_in_a_browser_outlasts_a_kill_and_a_reload(site, monkeypatch):
    monkeypatch.setenv("UVICORN_TIMEOUT_WORKER_HEALTHCHECK", "60")  # for a busy machine; older ones lack the option
    site.serve("daphne", "daphne --fd {} --websocket_connect_timeout 60 chat:application")
    uvicorn = site.serve("uvicorn", "uvicorn --fd {} --workers 2 asgi:application")
    said = []

    def converse(topic):
        for page in (aisha, bilal):
            said.append(f"{topic} {len(said)}")
            page.fill("input", said[-1])
            page.press("input", "Enter")
            for reader in (aisha, bilal):
                expect(reader.locator("li")).to_have_text(said, timeout=WITHIN_MS)

    def visit(server, path):
        page = browser.new_page()
        page.goto(f"http://127.0.0.1:{site.ports[server]}/{path}", timeout=WITHIN_MS)
        pid_of(page)
        return page

    with chromium() as browser:
        aisha = visit("daphne", "sync/lobby")
        bilal = visit("uvicorn", "async/lobby")
        outsider = visit("daphne", "async/garden")
        converse("at first")

        uvicorn.send_signal(signal.SIGHUP)
        while site.log("uvicorn").count("Finished server process") < 2:
            bilal.wait_for_timeout(100)
        while f"Finished server process [{pid_of(bilal)}]" in site.log("uvicorn"):
            bilal.wait_for_timeout(100)
        converse("after the reload")
        assert "crashed" not in site.log("daphne")

        killed = pid_of(bilal)
        os.kill(killed, signal.SIGKILL)
        pid_of(bilal, other_than=killed)
        converse("after the kill")
        assert outsider.locator("li").count() == 0
    # In the reload, the page may reconnect to the worker that stops next. uvicorn then refuses the consumer's accept.
    logs = site.log("daphne") + site.log("uvicorn")
    refused_accepts = re.findall(r"^RuntimeError: .*ASGI message .*'websocket\.accept'", logs, re.MULTILINE)
    assert logs.count("Traceback") == len(refused_accepts), logs
