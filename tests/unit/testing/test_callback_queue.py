"""Callbacks of the virtual loop: their order, their cells, and those that are cancelled."""

import asyncio

from zmqcluster.testing.virtual_loop import VirtualLoop


async def ticking(loop: VirtualLoop, seen: list[str], name: str) -> None:
    while True:
        await asyncio.sleep(0.01)
        seen.append(f"{name} {loop.now_ms:.0f}")


def test_suspend_then_only_this_cell_stops_until_resume(loop: VirtualLoop) -> None:
    seen: list[str] = []
    for name in ("a", "b"):
        loop.cell(name).run(loop.create_task, ticking(loop, seen, name))
    loop.run_ms(15)
    loop.suspend("a")
    loop.run_ms(20)
    assert seen == ["a 10", "b 10", "b 20", "b 30"]
    loop.resume("a")
    loop.run_ms(7)
    assert seen[4:] == ["a 35", "b 40"]


def test_suspend_within_a_turn_then_ready_callbacks_are_held(loop: VirtualLoop) -> None:
    seen: list[str] = []
    a = loop.cell("a")
    loop.call_soon(loop.suspend, "a")
    loop.call_soon(seen.append, "a1", context=a)
    loop.call_soon(seen.append, "other")
    loop.call_soon(seen.append, "a2", context=a)
    loop.run_ms(1)
    assert seen == ["other"]
    loop.call_soon(seen.append, "a3", context=a)
    cancelled = loop.call_later(0, seen.append, "never", context=a)
    cancelled.cancel()
    loop.run_ms(1)
    loop.resume("a")
    loop.run_ms(1)
    assert seen == ["other", "a1", "a2", "a3"]


def test_close_then_finally_blocks_of_a_suspended_cell_schedule_nothing() -> None:
    loop = VirtualLoop()
    seen: list[str] = []

    async def wounded() -> None:
        try:
            await loop.create_future()
        finally:
            loop.call_soon(seen.append, "ran after the crash")

    task = loop.cell("a").run(loop.create_task, wounded())
    loop.run_ms(1)
    loop.suspend("a")
    loop.close()
    task.get_coro().close()
    assert seen == [] and loop.is_closed()
    task.cancel()


def test_timers_of_the_same_time_then_they_run_in_the_order_in_which_they_were_set(loop: VirtualLoop) -> None:
    seen: list[int] = []
    for number in range(100):
        loop.call_at(0.5, seen.append, number)
    loop.run_ms(500)
    assert seen == list(range(100))


def test_many_timers_are_cancelled_then_they_are_removed(loop: VirtualLoop) -> None:
    last = loop.call_later(7200, lambda: None)
    for _ in range(1_000):
        loop.call_later(3600, lambda: None).cancel()
    assert len(loop._callbacks.timers) < 250 and loop.timers == [last]


def test_run_ms_in_a_callback_then_the_others_run_meanwhile(loop: VirtualLoop) -> None:
    seen: list[str] = []

    def blocks() -> None:
        loop.run_ms(20)
        seen.append("blocked until 30")

    context = loop.cell("a")
    loop.call_later(0.01, blocks, context=context)
    loop.call_later(0.02, lambda: seen.append(f"ran at {loop.now_ms:.0f}"), context=context)
    loop.run_ms(100)
    assert seen == ["ran at 20", "blocked until 30"] and loop.now_ms == 100
