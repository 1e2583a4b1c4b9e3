"""The end of a real Bus program, and the output and exit codes of commands."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from textwrap import dedent

import pytest

pytestmark = pytest.mark.cluster


@pytest.fixture
def options(tmp_path):
    variables = {name: value for name, value in os.environ.items() if not name.startswith("ZMQCLUSTER_")}
    variables |= {"HOME": str(tmp_path), "ZMQCLUSTER_RUN_DIR": str(tmp_path / "run")}
    return {"cwd": tmp_path, "env": variables, "text": True, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}


def run(options, source):
    ran = subprocess.run([sys.executable, "-c", dedent(source)], **options)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.split()


def command(options, *arguments):
    return subprocess.run([sys.executable, "-m", "zmqcluster", *arguments], **options)


@contextmanager
def running(options, source):
    with subprocess.Popen([sys.executable, "-u", "-c", dedent(source)], **options) as program:
        try:
            assert program.stdout.readline() == "ready\n", program.stderr.read()
            yield program
        finally:
            program.kill()


def test_first_import_in_atexit_raises_a_runtime_error(options):
    source = """
        import atexit, threading
        @atexit.register
        def say_goodbye():
            try:
                import zmqcluster
            except RuntimeError as error:
                print(type(error).__name__)
    """
    assert run(options, source) == ["UsageError"]


def test_asyncio_run_ends_although_a_handler_waits_for_a_cancelled_task(options):
    source = """
        import asyncio, zmqcluster as zc
        bus = zc.AsyncBus("shop", shutdown_s=3)
        async def main():
            has_begun, never = asyncio.Event(), asyncio.Event()
            async def handle(message):
                has_begun.set()
                await never.wait()
            await bus.on("t", handle)
            await bus.publish("t", 1)
            await has_begun.wait()
        asyncio.run(main())
        print("ended")
    """
    assert run(options, source) == ["ended"]


SERVERS = """
    import asyncio, zmqcluster as zc
    bus = zc.AsyncBus("shop")
    class Clerk(zc.GenServer):
        async def init(self):
            await bus.serve("price", self.price)
            await bus.on("orders", self.take)
        @zc.call
        def price(self, item):
            return 10 / item
        @zc.call
        def take(self, message):
            pass
    async def main():
        await zc.Supervisor.start_link([bus, zc.ChildSpec("clerk", Clerk, name="clerk")])
        await bus.request("price", 1)
        await bus.publish("orders", 1)
        try:
            await Clerk.at("clerk").price(0)
        except zc.ServerExited:
            await bus.request("price", 1)
        print("ready")
        await zc.forever()
    zc.run(main, name="shop@127.0.0.1", topologies=[zc.Local()])
"""


def test_tools_pass_a_server_that_has_crashed_once_and_sigterm_exits_with_0(options):
    with running(options, SERVERS) as program:
        doctor, topics = command(options, "doctor"), command(options, "topics", "--interval=0.1")
        assert (doctor.returncode, topics.returncode) == (0, 0), doctor.stdout + topics.stderr
        found = json.loads(topics.stdout)
        assert [each for each in found["findings"] if each["is_problem"]] == []
        assert [each["name"] for each in found["services"]] == ["price"]
        program.terminate()
        assert program.wait() == 0


def test_queues_command_keeps_its_output_and_exit_codes(options):
    source = """
        import zmqcluster as zc
        with zc.Bus("shop", store="shop.db") as bus:
            bus.consume("t", lambda message: 1 / 0, queue="q", retries=0)
            bus.enqueue("t", 1, id="delayed")
            bus.stored_queue("q").join()
            bus.enqueue("t", 2, id="later", delay_s=3600)
    """
    run(options, source)

    def queues(*arguments):
        ran = command(options, "queues", "--store=shop.db", "--queue=q", "--json", *arguments)
        return ran.returncode, [json.loads(line) for line in ran.stdout.splitlines()]

    code, [counts] = queues()
    assert (code, counts["failed"], counts["delayed"]) == (0, 1, 1)
    code, [retried] = queues("--retry", "delayed")
    assert (code, retried["id"]) == (0, "delayed")
    assert queues("--retry", "unknown")[0] != 0
    assert queues("--cancel", "later")[0] == 0
    assert queues("--delete")[0] == 0


def test_dead_letter_of_a_method_ends_with_its_exception(options):
    source = """
        import zmqcluster as zc
        bus = zc.AsyncBus("shop")
        class Clerk(zc.GenServer):
            async def init(self):
                await bus.consume("t", self.take, queue="q", retries=0)
            @zc.call(raises=KeyError)
            def take(self, message):
                raise KeyError("no such item") if message.id == "refused" else ZeroDivisionError("a bug")
        async def main():
            await zc.Supervisor.start_link([bus, Clerk])
            await bus.enqueue_many("t", [1, 2], ids=["refused", "crashed"])
            await bus.stored_queue("q").join()
        zc.run(main, name="shop@127.0.0.1", store="shop.db")
    """
    run(options, source)
    for message_id, text in [("refused", "KeyError: 'no such item'"), ("crashed", "ZeroDivisionError")]:
        shown = json.loads(command(options, "queues", "--store=shop.db", "--json", "--show", message_id).stdout)
        assert text in shown["error"].splitlines()[-1]
