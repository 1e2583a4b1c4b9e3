"""A real program that waits in a Bus sleeps without a timer, and each event still ends its wait."""

from textwrap import dedent

import pytest

from tests.support.bus.scripts import output
from tests.support.platforms import needs_proc

pytestmark = [pytest.mark.cluster, needs_proc]

# A wait that polls is never asleep, so the alarm ends its program.
HEAD = """
    import re
    from pathlib import Path
    def until_asleep(thread):
        status = Path(f"/proc/self/task/{thread.native_id}/status")
        before = None
        while True:
            now = re.findall(r"State:.*|ctxt_switches:.*", status.read_text())
            if now == before and "sleeping" in now[0]:
                return
            before = now
            time.sleep(0.4)
    def when_asleep(action):
        def wait_and_act():
            until_asleep(threading.main_thread())
            action()
        threading.Thread(target=wait_and_act, daemon=True).start()
    def interrupt():
        signal.raise_signal(signal.SIGINT)  # which only this thread gets
    signal.signal(signal.SIGINT, signal.default_int_handler)
    bus = zc.Bus("f")
"""


@pytest.fixture
def run(start):
    return lambda source: output(start(dedent(HEAD) + dedent(source)))


def test_signal_to_another_thread_interrupts_each_wait(run):
    source = """
        async def wait_in_task():
            async with zc.AsyncBus("f") as other:
                when_asleep(interrupt)
                await asyncio.gather(other.wait(), other.wait())
        with bus.subscribe("n") as messages:
            for wait in (messages.get, lambda: bus.request("nobody", timeout_s=600), bus.wait):
                when_asleep(interrupt)
                try:
                    print(wait())
                except KeyboardInterrupt:
                    print("raised")
            asyncio.run(wait_in_task())
        print(signal.set_wakeup_fd(-1))
    """
    assert run(source).split() == ["raised", "raised", "None", "-1"]


def test_sleep_shares_the_wakeup_descriptor_with_the_program_and_not_with_a_child(run):
    source = """
        reading, writing = os.pipe()
        os.set_blocking(writing, False)
        signal.set_wakeup_fd(writing)
        signal.signal(signal.SIGUSR1, lambda *_: bus.publish("n", "handled"))
        def fork_and_signal():
            if os.fork() == 0:
                print(signal.set_wakeup_fd(-1) == -1)  # asyncio resets it
                os._exit(0)
            os.wait()
            signal.raise_signal(signal.SIGUSR1)
        with bus.subscribe("n") as messages:
            when_asleep(fork_and_signal)
            print(messages.get().value)
        print(os.read(reading, 9) == bytes([signal.SIGUSR1]), signal.set_wakeup_fd(-1) == writing)
    """
    assert run(source).split() == ["True", "handled", "True", "True"]


def test_wakeup_descriptor_that_the_program_has_replaced_stays_open_and_is_used_again(run):
    source = """
        import stat
        async def replace_during_wait(other):
            waiting = asyncio.create_task(other.wait())
            while (ours := signal.set_wakeup_fd(-1)) < 0:
                await asyncio.sleep(0.05)
            waiting.cancel()
            await asyncio.wait([waiting])
            return os.fstat(ours)
        async def main():
            async with zc.AsyncBus("f") as other:
                first, second = await replace_during_wait(other), await replace_during_wait(other)
                print(stat.S_ISFIFO(first.st_mode), first.st_ino == second.st_ino)
        asyncio.run(main())
    """
    assert run(source) == "True True"


def test_sleep_ends_with_a_message_a_server_a_timeout_and_the_close(run):
    source = """
        with bus.subscribe("n") as messages:
            when_asleep(lambda: bus.publish("n", "message"))
            print(messages.get().value)
            when_asleep(lambda: bus.serve("echo", str))
            print(bus.request("echo", "reply", timeout_s=None))
            try:
                messages.get(0.3)
            except TimeoutError:
                print("timeout")
            reader = threading.Thread(target=lambda: print(list(messages)))
            reader.start()
            until_asleep(reader)
            bus.close()
    """
    assert run(source).split() == ["message", "reply", "timeout", "[]"]


def test_sleep_ends_when_the_loop_of_the_host_is_closed_under_a_node(run):
    source = """
        from zmqcluster.bus.lifecycle.node_choice import SharedNode
        SharedNode._on_ended = lambda *_: None  # as for the node of a Background, which does not know its Buses
        threading.excepthook = lambda _: None
        asyncio.runners._cancel_all_tasks = lambda loop: 1 / 0  # nothing of the node runs again
        with bus.subscribe("n") as messages:
            loop = bus._lifetime.current.portal.loop
            when_asleep(lambda: loop.call_soon_threadsafe(loop.stop))
            try:
                messages.get()
            except zc.NoConnectionError:
                print("raised")
                os._exit(0)
    """
    assert run(source) == "raised"
