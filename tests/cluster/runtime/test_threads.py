"""A node and other threads, with and without the GIL."""

import asyncio
import subprocess
import sys
import sysconfig
import threading
from collections.abc import Callable
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.otp.task_stream import stream_tasks

pytestmark = pytest.mark.cluster

PACKAGE = Path(zc.__file__).parent
REQUEST = ContextVar("request", default="none")


def run_python(*arguments: str) -> tuple[int, str, str]:
    ran = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, cwd=Path(__file__).parents[3])
    return ran.returncode, ran.stdout, ran.stderr


@pytest.mark.skipif(not sysconfig.get_config_var("Py_GIL_DISABLED"), reason="needs a free-threaded Python")
def test_no_compiled_module_turns_the_gil_on() -> None:
    suffix = sysconfig.get_config_var("EXT_SUFFIX")
    paths = [str(path.relative_to(PACKAGE.parent)) for path in PACKAGE.rglob(f"*{suffix}")]
    modules = [path.removesuffix(suffix).replace("/", ".") for path in paths]
    assert "zmqcluster._core" in modules
    program = f"import sys, zmq, msgpack, {', '.join(modules)}; print(sys._is_gil_enabled())"
    assert run_python("-E", "-c", program) == (0, "False\n", "")


@pytest.mark.parametrize("rounds", [30, pytest.param(3000, marks=[pytest.mark.soak, pytest.mark.timeout(1200)])])
def test_every_use_from_other_threads_is_right_or_refused(rounds: int) -> None:
    assert run_python("-m", "tests.support.runtime.thread_stress", str(rounds)) == (0, "done\n", "")


class Desk(zc.GenServer):
    def handle_call(self, request: Callable[[zc.Call], object], caller: zc.Call) -> Any:
        self.thread = threading.Thread(target=request, args=(caller,))
        self.thread.start()
        self.thread.join()
        assert not caller.done()
        return zc.NoReply()


@pytest.mark.parametrize(
    ("settle", "outcome"),
    [
        (lambda call: zc.reply(call, 5), int),
        (lambda call: call.fail(KeyError()), KeyError),
        (lambda call: call.cancel(), asyncio.CancelledError),
    ],
    ids=["reply", "fail", "cancel"],
)
def test_a_call_settled_in_another_thread_is_settled_by_the_loop(settle: Any, outcome: type[Any]) -> None:
    async def main() -> list[Any]:
        return list(await asyncio.gather(zc.call((await Desk.start_link()).dest, settle), return_exceptions=True))

    assert [type(each) for each in zc.run(main)] == [outcome]


def test_task_stream_that_another_thread_drops_ends_its_tasks() -> None:
    async def main() -> None:
        ended = asyncio.Event()

        async def work(seconds: int) -> None:
            try:
                await asyncio.sleep(seconds)
            finally:
                ended.set() if seconds else None

        streams = [stream_tasks(work, [0, 100], max_concurrency=2)]
        await anext(streams[0])
        await asyncio.to_thread(streams.clear)
        await asyncio.wait_for(ended.wait(), 10)

    zc.run(main)


def test_background_node_does_not_inherit_the_context_of_its_first_caller() -> None:
    seen: list[str] = []

    class Reader(zc.GenServer):
        def init(self) -> None:
            seen.append(REQUEST.get())

    class Tree(zc.Supervisor):
        children = [Reader]

    token = REQUEST.set("the first")
    with zc.Background(Tree) as background:
        background.start()
    REQUEST.reset(token)
    assert seen == ["none"]
