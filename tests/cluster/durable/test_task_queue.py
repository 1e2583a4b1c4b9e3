"""The task queue of the page for users of Celery, on real nodes and under simulated faults."""

import asyncio
import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.node_process import free_port
from tests.support.readme import ROOT
from zmqcluster.testing import check_faults

PAGE = (ROOT / "docs/comparisons/from-other-systems.md").read_text(encoding="utf-8")
TASKS, SEND = re.findall(r"```python program\n(.*?)```", PAGE, re.DOTALL)


@pytest.mark.cluster
def test_script_gets_its_result_from_real_nodes(tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text(TASKS, encoding="utf-8")
    (tmp_path / "send.py").write_text(SEND, encoding="utf-8")
    settings = {"PYTHONPATH": str(ROOT), "ZMQCLUSTER_RUN_DIR": str(tmp_path)}
    settings.update(re.findall(r"(ZMQCLUSTER_\w+)=(\S+)", PAGE))
    options: Any = {"cwd": tmp_path, "env": os.environ | settings, "text": True}
    with ExitStack() as stack:
        for line in re.findall(r"^\$ python (.*) &$", PAGE, re.MULTILINE):
            command = [sys.executable, *line.replace("@127.0.0.1", f"@127.0.0.1:{free_port()}").split()]
            node = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, **options))
            stack.callback(node.kill)
            assert node.stdout is not None and node.stdout.readline()
        printed = subprocess.check_output([sys.executable, "send.py"], timeout=30, **options)
    assert printed == "sent to ada@example.com\n"


def test_each_task_is_delivered_under_faults(monkeypatch: pytest.MonkeyPatch) -> None:
    tasks: Any = ModuleType("tasks")
    monkeypatch.setitem(sys.modules, "tasks", tasks)
    exec(compile(TASKS, "tasks.py", "exec", dont_inherit=True), vars(tasks))
    delivered: dict[str, str] = {}
    users = [f"user {number:02}" for number in range(12)]

    async def deliver(to: str) -> None:
        delivered[zc.step_key()] = to
        await asyncio.sleep(3)

    async def scenario() -> None:
        delivered.clear()
        await tasks.emails["late"].send.start.enqueue.after(1)("other", "late")
        for _ in range(2):
            await asyncio.gather(*(tasks.emails[to].send.start.once("submit")("acme", to) for to in users))

    async def invariant() -> None:
        assert sorted(delivered.values()) == ["late", *users]
        status = await tasks.provider.status()
        assert (status.holders, status.backlog) == (0, 0)

    tasks.deliver = deliver
    check_faults(scenario, *tasks.app, invariant=invariant, seeds=6, kill_at_commits=False)
