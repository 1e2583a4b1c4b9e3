"""Random scenarios of tasks, dynamic supervisors and servers, compared with their records on Elixir 1.14.

``python -m tests.support.elixir.record`` draws and records them. They are replayed in virtual time.
"""

import json
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.elixir.children import replay_children
from tests.support.elixir.record import CHILDREN, SERVERS, TASKS
from tests.support.elixir.servers import replay_servers
from tests.support.elixir.tasks import replay_tasks
from tests.support.running import run


@pytest.mark.parametrize(
    ("path", "replay"), [(TASKS, replay_tasks), (CHILDREN, replay_children), (SERVERS, replay_servers)]
)
def test_tasks_children_and_servers_behave_as_recorded_on_elixir(
    path: Path, replay: Callable[..., Any], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL, "zmqcluster")
    records = json.loads(path.read_text())
    assert sum(len(record["steps"]) for record in records) > 200
    for record in records:
        assert run(replay, record["steps"]) == record["elixir"], record["steps"]
