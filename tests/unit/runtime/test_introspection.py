"""What we read of bytecode, frames and asyncio's private state is there on this Python, or the change is reported."""

import asyncio
import contextlib
import platform
import re
import sys

import pytest

from zmqcluster import ConfigError
from zmqcluster.runtime import introspection

THIS_PYTHON = f"Python {platform.python_version()}"


@pytest.fixture(autouse=True)
def unchecked_frames():
    introspection.check_frames.cache_clear()
    yield
    introspection.check_frames.cache_clear()


def test_frames_of_this_python_are_known(caplog):
    introspection.check_frames()
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("owner", "name", "detail"),
    [(asyncio.tasks, "_wait", "asyncio.tasks._wait"), (asyncio, "gather", "_done_callback of asyncio.gather")],
)
def test_rewritten_function_is_logged_once(owner, name, detail, monkeypatch, caplog):
    monkeypatch.setattr(owner, name, lambda *arguments: None)
    introspection.check_frames()
    introspection.check_frames()
    [record] = caplog.records
    assert record.levelname == "ERROR"
    assert f"{detail}, which is different in {THIS_PYTHON}" in record.message


@pytest.mark.parametrize(
    ("make", "name", "read"),
    [
        (asyncio.TaskGroup, "_tasks", introspection.tasks_of_group),
        (asyncio.TaskGroup, "_parent_task", introspection.woken_by),
        (asyncio.Queue, "_getters", introspection.woken_by),
        (lambda: asyncio.Timeout(None), "_timeout_handler", introspection.is_spent),
        (contextlib.AsyncExitStack, "_exit_callbacks", introspection.contents_of_manager),
    ],
)
def test_removed_attribute_raises(make, name, read):
    owner = make()
    read(owner)
    delattr(owner, name)
    with pytest.raises(ConfigError, match=re.escape(f".{name}, which is different in {THIS_PYTHON}")):
        read(owner)


def test_gather_is_followed_in_both_directions():
    async def main():
        loop = asyncio.get_running_loop()
        leaf = loop.create_future()
        gathered = asyncio.gather(leaf)

        async def wait():
            await gathered

        task = asyncio.create_task(wait())
        await asyncio.sleep(0)
        assert introspection.awaited_by(task) is gathered
        assert list(introspection.children_of(gathered)) == [leaf]
        assert [introspection.is_gathering_callback(each) for each in introspection.callbacks_of(leaf)] == [True]
        assert not introspection.has_exception(task)
        leaf.set_exception(KeyError())
        await asyncio.wait([task])
        assert introspection.has_exception(task)
        assert isinstance(task.exception(), KeyError)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("probe()", {"is_dropped", "is_dropped_or_tested"}),
        ("await probe()", {"is_awaited", "is_dropped"}),
        ("kept = await probe()", {"is_awaited"}),
        ("kept = probe()", set()),
        ("return probe()", set()),
        ("if probe(): return 1", {"is_dropped_or_tested"}),
        ("return not probe()", {"is_dropped_or_tested"}),
        ("if probe(): " + "len(''); " * 200, {"is_dropped_or_tested"}),
    ],
    ids=lambda value: value[:30] if isinstance(value, str) else "",
)
def test_use_of_a_result_is_read_from_bytecode(statement, expected):
    """The function runs often enough for the interpreter to specialise it."""

    def is_dropped_or_tested(caller):
        return introspection.is_dropped_or_tested(caller, "probe")

    questions = (introspection.is_awaited, introspection.is_dropped, is_dropped_or_tested)
    answers = []

    def probe(*_):
        caller = sys._getframe(1)
        answers.append({each.__name__ for each in questions if each(caller)})
        done = asyncio.get_running_loop().create_future()
        done.set_result(None)
        return done

    async def main():
        namespace = {"probe": probe}
        exec(f"async def caller():\n    {statement}", namespace)
        for _ in range(100):
            await namespace["caller"]()

    asyncio.run(main())
    assert answers == [expected] * 100


def test_dropped_result_of_a_call_around_map_is_not_ours():
    answers = []

    class Job:
        def cancel(self, _):
            answers.append(introspection.is_dropped_or_tested(sys._getframe(1), "cancel"))

    job, results = Job(), []
    results.extend(map(job.cancel, [1]))
    lazy = map(job.cancel, [2])
    results.extend(lazy)
    for _ in range(50):
        job.cancel(3)
    assert answers == [False, False] + [True] * 50


def test_waiting_task_shows_its_coroutines_and_what_they_hold():
    async def inner(argument):
        async with asyncio.timeout(60):
            try:
                raise KeyError
            except KeyError:
                await asyncio.Event().wait()

    async def main():
        argument, enclosed = object(), object()

        async def outer():
            await inner(argument)
            return enclosed

        task = asyncio.create_task(outer())
        await asyncio.sleep(0)
        chain = introspection.chain_of(task)
        assert [each.__name__ for each in chain] == ["outer", "inner", "wait"]
        assert (introspection.module_of(chain[2]), introspection.package_of(chain[2])) == ("asyncio.locks", "asyncio")
        held = list(introspection.held_by(chain[1]))
        assert argument in held
        assert asyncio.Timeout in map(type, held)
        assert argument in introspection.variables_of(task.get_coro())
        assert introspection.is_handling(task, KeyError)
        assert not introspection.is_handling(task, ValueError)
        assert id(enclosed) in introspection.ids_used_by_tasks()
        assert enclosed in introspection.enclosed_by(outer)
        task.cancel()

    asyncio.run(main())


def test_asyncio_wait_shows_its_futures_or_its_timer():
    async def main():
        leaf = asyncio.get_running_loop().create_future()
        tasks = [asyncio.create_task(asyncio.wait([leaf], timeout=timeout_s)) for timeout_s in (None, 60)]
        await asyncio.sleep(0)
        endless, limited = (introspection.chain_of(task)[-1] for task in tasks)
        assert (introspection.awaited_in(endless), introspection.timer_in(endless)) == ([leaf], None)
        assert introspection.awaited_in(limited) == []
        assert introspection.timer_in(limited)[1] is introspection.awaited_by(tasks[1])
        leaf.set_result(None)

    asyncio.run(main())


def test_items_of_a_dict_include_keys_that_are_objects():
    key, value = object(), object()
    assert set(introspection.items_of({key: value})) == {key, value}
