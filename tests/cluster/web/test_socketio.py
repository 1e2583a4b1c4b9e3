"""The programs of docs/integrations/socketio.md, in real servers with two workers."""

import asyncio
import os
import signal
import socket
from contextlib import AsyncExitStack, ExitStack

import pytest
import socketio

from tests.support.loops import eventually
from tests.support.web.browser_site import WITHIN_S, Site

pytestmark = pytest.mark.cluster

GUNICORN = "gunicorn threaded_chat:app --workers 2 --threads 20 --bind fd://{} --log-level warning"
SERVERS = {
    "uvicorn": "uvicorn async_chat:app --workers 2 --fd {} --log-level warning",
    "gunicorn": GUNICORN,
    "preload": GUNICORN + " --preload",
}
REMOTE_CONTROL = """
import os

@sio.event
def pid(sid):
    return os.getpid()

@sio.event
async def run(sid, method, *arguments):
    return await getattr(sio, method)(*arguments)
"""
ASYNC_EMITTER = """
import asyncio
from zmqcluster.adapters.socketio import AsyncManager
asyncio.run(AsyncManager("chat", write_only=True).emit("said", {1: (2, 2**70), None: "\\ud800"}, to="lobby"))
"""
CALLER_WITHOUT_CLIENTS = """
import asyncio, sys, async_chat, threaded_chat
assert asyncio.run(async_chat.sio.call("double", 1, to=sys.argv[1])) == 2
assert threaded_chat.sio.call("double", 2, to=sys.argv[1]) == 4
"""
CLOSER = """
import asyncio, async_chat, threaded_chat

async def close(manager):
    assert await manager.pre_connect("client", "/")
    await manager.bus.close()
    await manager.thread

asyncio.run(close(async_chat.manager))
manager = threaded_chat.sio.manager
assert manager.pre_connect("client", "/")
manager.bus.close()
manager.thread.join()
"""


class Member(socketio.AsyncClient):
    def __init__(self):
        super().__init__(reconnection=False, handle_sigint=False, request_timeout=WITHIN_S)
        self.heard = asyncio.Queue()
        self.on("said", self.heard.put_nowait)
        self.on("disconnect", self.heard.put_nowait)
        self.on("double", lambda value: 2 * value)

    async def enter(self, site):
        await self.connect(f"http://127.0.0.1:{site.ports['web']}", transports=["websocket"], wait_timeout=WITHIN_S)
        await self.call("join", "lobby")
        self.pid = await self.call("pid")

    async def hear(self):
        return await asyncio.wait_for(self.heard.get(), WITHIN_S)


@pytest.fixture
def site(tmp_path, monkeypatch):
    # If uvicorn pings a worker as it is killed, it replaces it only after this timeout, which must be below WITHIN_S.
    monkeypatch.setenv("UVICORN_TIMEOUT_WORKER_HEALTHCHECK", "15")  # older ones lack the option
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        with (tmp_path / "async_chat.py").open("a") as program:
            program.write(REMOTE_CONTROL)
        with (tmp_path / "threaded_chat.py").open("a") as program:
            program.write(REMOTE_CONTROL.replace("async ", "").replace("await ", ""))
        yield site


async def join(site, stack, *others):
    """Return a member of the lobby on a worker that none of ``others`` has had."""
    async with asyncio.timeout(WITHIN_S):
        while True:
            member = Member()
            stack.push_async_callback(member.disconnect)
            await member.enter(site)
            if member.pid not in [other.pid for other in others]:
                return member
            await member.disconnect()
            await asyncio.sleep(0.1)


async def check_both_hear(speaker, listener, value):
    await speaker.call("say", ("lobby", value))
    assert [await speaker.hear(), await listener.hear()] == [value, value]


async def run_script(site, *arguments):
    status = await asyncio.to_thread(site.start("script", *arguments).wait, WITHIN_S)
    assert (status, site.log("script")) == (0, "")


def has_exited(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    return False


@pytest.mark.parametrize("server", SERVERS)
def test_workers_share_their_clients_and_stop_quietly(site, server):
    async def chat():
        async with AsyncExitStack() as stack:
            near = await join(site, stack)
            far = await join(site, stack, near)
            await check_both_hear(near, far, "hello")
            await check_both_hear(far, near, {"image": b"\xff" * 200_000})
            for value in ("text", b"\xff"):
                assert await near.call("run", ("call", "double", value, far.get_sid())) == 2 * value

            await near.call("say", ("attic", "too early"))
            await near.call("run", ("enter_room", far.get_sid(), "attic"))
            await near.call("say", ("attic", "inside"))
            await near.call("run", ("close_room", "attic"))
            await near.call("say", ("attic", "too late"))
            await near.call("run", ("disconnect", far.get_sid()))
            assert [await far.hear(), await far.hear()] == ["inside", "server disconnect"]

    process = site.serve("web", SERVERS[server])
    asyncio.run(chat())
    process.terminate()
    assert (process.wait(WITHIN_S), site.log("web")) == (0, "")


def test_short_scripts_reach_a_client(site):
    async def chat():
        async with AsyncExitStack() as stack:
            member = await join(site, stack)
            await run_script(site, "announce.py")
            assert await member.hear() == "We close at six."
            await run_script(site, "-c", ASYNC_EMITTER)
            assert await member.hear() == {"1": [2, 2**70], "null": "\ud800"}
            await run_script(site, "-c", CALLER_WITHOUT_CLIENTS, member.get_sid())

    site.serve("web", "uvicorn async_chat:app --fd {} --log-level warning")
    asyncio.run(chat())
    assert site.log("web") == ""


@pytest.mark.parametrize("server", ["uvicorn", "preload"])
def test_chat_continues_after_a_kill_and_a_reload(site, server):
    async def chat():
        async with AsyncExitStack() as stack:
            survivor = await join(site, stack)
            victim = await join(site, stack, survivor)
            await check_both_hear(victim, survivor, "before")
            os.kill(victim.pid, signal.SIGKILL)
            successor = await join(site, stack, survivor, victim)
            await check_both_hear(survivor, successor, "after the kill")
            await check_both_hear(successor, survivor, "and back")

        process.send_signal(signal.SIGHUP)
        await eventually(lambda: has_exited(survivor.pid) and has_exited(successor.pid), WITHIN_S)
        async with AsyncExitStack() as stack:
            near = await join(site, stack)
            await check_both_hear(near, await join(site, stack, near), "after the reload")

    process = site.serve("web", SERVERS[server])
    asyncio.run(chat())
    assert "Traceback" not in site.log("web")


@pytest.mark.parametrize("program", ["async_chat", "threaded_chat"])
def test_worker_without_a_bus_refuses_clients_with_the_cause(site, program):
    async def connect():
        async with AsyncExitStack() as stack:
            with pytest.raises(socketio.exceptions.ConnectionError, match=r"Unable to connect|failed to connect"):
                await join(site, stack)

    path = site.folder / f"{program}.py"
    with socket.create_server(("127.0.0.1", 0)) as occupant:
        address = f"127.0.0.1:{occupant.getsockname()[1]}"
        path.write_text(path.read_text().replace('Manager("chat")', f"Manager('chat', health={address!r})"))
        site.serve("web", SERVERS["uvicorn" if program == "async_chat" else "gunicorn"] + " --workers 1")
        asyncio.run(connect())
    assert "gets no messages" in site.log("web")
    assert address in site.log("web")

    async def chat():
        async with AsyncExitStack() as stack:
            member = await join(site, stack)
            await run_script(site, "announce.py")
            assert await member.hear() == "We close at six."

    asyncio.run(chat())


@pytest.mark.always
def test_close_of_the_bus_ends_the_listener_quietly(site):
    asyncio.run(run_script(site, "-c", CLOSER))
