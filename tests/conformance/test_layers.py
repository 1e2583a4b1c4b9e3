"""The layers of the package hold, and each rule bites on a planted import."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.readme import manual
from tests.support.repository.layers import (
    DJANGO_LIBRARIES,
    DURABLE_DOOR,
    DURABLE_FOLDERS,
    findings,
    is_sql_store,
    module_of,
    sources,
)
from zmqcluster.network.transport.run_directory import TEMPORARY_DIRECTORY
from zmqcluster.support.lazy_imports import DURABLE_PACKAGE, is_durable

ROOT = Path(__file__).parents[2]
DOOR_FILE, DOOR_TARGET = DURABLE_DOOR


def test_package_keeps_every_rule() -> None:
    assert findings(sources(ROOT)) == []


def test_architecture_names_files_that_exist() -> None:
    pages = (ROOT / "docs/internals").rglob("*.md")
    text = "\n".join(page.read_text(encoding="utf-8") for page in pages)
    named = re.findall(r"`(\w+/[\w/]+\.p[xy]\w?)`", text)
    assert len(named) > 50
    assert [path for path in named if not (ROOT / "zmqcluster" / path).exists() and not (ROOT / path).exists()] == []


def test_architecture_shows_the_folders_of_durable_workers_in_their_order() -> None:
    section = manual("internals/architecture.md#durable-workers")
    assert re.findall(r"^  (\w+)(?:/|\.py) ", section, re.MULTILINE) == DURABLE_FOLDERS[::-1]


def test_sources_cover_python_and_cython_files() -> None:
    assert {"zmqcluster/errors.py", "zmqcluster/native/ids.pyx", "zmqcluster/native/ids.pxd"} <= set(sources(ROOT))


def modules_after(way: str, folder: Path) -> list[str]:
    """Run tests/support/bus/bus_program.py in one of its ways, and return the modules that it has imported."""
    program = "tests.support.bus.bus_program"
    command = [sys.executable, "-m", program, way]
    if way == "command":
        command = [sys.executable, "-m", "zmqcluster", "node", "bus@127.0.0.1", "--local", "--app", f"{program}:main"]
    environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": str(folder), "ZMQCLUSTER_COOKIE": "of the bus program only"}
    ended = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.split()


@pytest.mark.parametrize("way", ["run", "Node", "running", "client", "Background", "command"])
def test_bus_program_imports_no_durable_workers_or_sql_stores(way: str, run_folder: Path) -> None:
    modules = modules_after(way, run_folder)
    assert "zmqcluster.cluster.pubsub.handle" in modules
    assert [each for each in modules if is_durable(each) or is_sql_store(each)] == []
    assert {*DJANGO_LIBRARIES, "sentry_sdk"}.isdisjoint(modules)


def test_run_imports_all_durable_workers_for_a_durable_class(run_folder: Path) -> None:
    """Else their first use would block the loop."""
    assert {f"{DURABLE_PACKAGE}.{folder}" for folder in DURABLE_FOLDERS} <= set(modules_after("durable", run_folder))


@pytest.fixture
def run_folder() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(dir=TEMPORARY_DIRECTORY) as folder:  # the path of a socket must be short
        yield Path(folder)


PLANTED = {
    "the cluster imports durable workers": (
        {"zmqcluster/cluster/replica.py": "def run():\n    from zmqcluster.durable.jobs.host import name\n"},
        "zmqcluster/cluster/replica.py:2: cluster imports durable, a higher row",
    ),
    "a folder of durable workers imports a higher one": (
        {"zmqcluster/durable/jobs/host.py": "from zmqcluster.durable.limits.permits import name\n"},
        "zmqcluster/durable/jobs/host.py:1: durable/jobs imports durable/limits, a higher folder",
    ),
    "a loose file of durable workers": (
        {"zmqcluster/durable/jobs/host.py": "from zmqcluster.durable.extras import name\n"},
        "zmqcluster/durable/jobs/host.py:1: zmqcluster.durable.jobs.host or zmqcluster.durable.extras is in no folder"
        " of DURABLE_FOLDERS",
    ),
    "the node imports a SQL store": (
        {"zmqcluster/runtime/node.py": "from zmqcluster.stores.sqlite import SqliteStore\n"},
        "zmqcluster/runtime/node.py:1: runtime imports zmqcluster.stores.sqlite, a SQL store",
    ),
    **{
        f"the Bus imports {module}": (
            {"zmqcluster/bus/values.py": f"def decode():\n    from zmqcluster.{module} import name\n"},
            f"zmqcluster/bus/values.py:2: the Bus imports zmqcluster.{module}, which does not lie below it",
        )
        for module in ("durable.jobs.record", "tools.monitoring.metrics")
    },
    "the Bus imports the health endpoint at its start": (
        {"zmqcluster/bus/scope.py": "from zmqcluster.tools.monitoring.health import health_service\n"},
        "zmqcluster/bus/scope.py:1: the Bus imports zmqcluster.tools.monitoring.health, which does not lie below it",
    ),
    "durable workers import the Bus": (
        {"zmqcluster/durable/jobs/host.py": "from zmqcluster.bus.blocking import Bus\n"},
        "zmqcluster/durable/jobs/host.py:1: durable imports bus, a higher row",
    ),
    "the door to durable workers outside of a function": (
        {DOOR_FILE: f"from {DOOR_TARGET} import define_class\n"},
        f"{DOOR_FILE}:1: otp imports durable, a higher row",
    ),
    "the node imports Django": (
        {"zmqcluster/runtime/node.py": "def start():\n    from django.db import connections\n"},
        "zmqcluster/runtime/node.py:2: django.db is imported outside DJANGO_HOMES",
    ),
    "a door to Django imports it": (
        {"zmqcluster/integrations/django/detection.py": "from django.apps import apps\n"},
        "zmqcluster/integrations/django/detection.py:1: django.apps is imported outside DJANGO_HOMES",
    ),
    "the integration of Django by another door": (
        {"zmqcluster/runtime/node.py": "from zmqcluster.integrations.django.connections import name\n"},
        "zmqcluster/runtime/node.py:1: zmqcluster.integrations.django.connections is imported, not one of DJANGO_DOORS",
    ),
    "a row imports a higher one": (
        {"zmqcluster/network/wire/frames.py": "import struct\nfrom zmqcluster.runtime.node import Node\n"},
        "zmqcluster/network/wire/frames.py:2: wire imports runtime, a higher row",
    ),
    "a higher row by a relative import": (
        {"zmqcluster/otp/task.py": "from ..cluster import registry\n"},
        "zmqcluster/otp/task.py:1: otp imports cluster, a higher row",
    ),
    "a higher row for its types alone": (
        {"zmqcluster/network/wire/frames.py": "if TYPE_CHECKING:\n    from zmqcluster.runtime.node import Node\n"},
        "zmqcluster/network/wire/frames.py:2: wire imports runtime, a higher row",
    ),
    "a .pyx cimports a higher row": (
        {"zmqcluster/_core.pyx": "from zmqcluster.network.wire.frames cimport KIND\n"},
        "zmqcluster/_core.pyx:1: core imports wire, a higher row",
    ),
    "siblings of a row, folders": (
        {"zmqcluster/network/protocol/session/session.py": "from zmqcluster.network.transport.interface import Dial\n"},
        "zmqcluster/network/protocol/session/session.py:1: protocol imports transport, a sibling of its row",
    ),
    "siblings of a row, files": (
        {"zmqcluster/exits.py": "from zmqcluster.errors import ClusterError\n"},
        "zmqcluster/exits.py:1: exits imports errors, a sibling of its row",
    ),
    "a module without a row": (
        {"zmqcluster/runtime/node.py": "from zmqcluster.extras import trick\n"},
        "zmqcluster/runtime/node.py:1: extras has no row",
    ),
    "the facade by name": (
        {"zmqcluster/otp/agent.py": "import zmqcluster\n"},
        "zmqcluster/otp/agent.py:1: the facade is imported",
    ),
    "the facade for what it exports": (
        {"zmqcluster/__main__.py": "from zmqcluster import Node\n"},
        "zmqcluster/__main__.py:1: the facade is imported",
    ),
    "the demo for what is not public": (
        {"zmqcluster/demo/node.py": "from zmqcluster.otp.task import Task\n"},
        "zmqcluster/demo/node.py:1: the demo imports otp, not the public names",
    ),
    "the demo by a lower row": (
        {"zmqcluster/program/run.py": "from zmqcluster.demo.program import run_demo\n"},
        "zmqcluster/program/run.py:1: program imports demo, a higher row",
    ),
    "zmq outside its module": (
        {"zmqcluster/runtime/node.py": "import zmq.asyncio\n"},
        "zmqcluster/runtime/node.py:1: zmq is imported outside zmqcluster/network/transport/zeromq/sockets.py",
    ),
    "msgpack outside its module": (
        {"zmqcluster/network/wire/frames.py": "from msgpack import packb\n"},
        "zmqcluster/network/wire/frames.py:1: msgpack is imported outside zmqcluster/network/wire/msgpack_codec.py",
    ),
    **{
        f"a protocol core imports {module}": (
            {"zmqcluster/network/protocol/session/session.py": f"import {module}\n"},
            f"zmqcluster/network/protocol/session/session.py:1: a protocol core imports {module}",
        )
        for module in ("asyncio", "socket", "time", "random")
    },
    "a protocol core of a feature imports a clock": (
        {"zmqcluster/cluster/groups/protocol/memberships.py": "import time\n"},
        "zmqcluster/cluster/groups/protocol/memberships.py:1: a protocol core imports time",
    ),
    "a protocol core imports its server": (
        {"zmqcluster/cluster/registry/protocol/names.py": "from zmqcluster.cluster.registry.server import X\n"},
        "zmqcluster/cluster/registry/protocol/names.py:1: a protocol core imports zmqcluster.cluster.registry.server",
    ),
    "a higher row inside a function": (
        {"zmqcluster/otp/task.py": "async def run():\n    from zmqcluster.cluster.replica import Replica\n"},
        "zmqcluster/otp/task.py:2: otp imports cluster, a higher row",
    ),
    "an import by a string": (
        {"zmqcluster/otp/task.py": "agent = import_module('zmqcluster.otp.agent')\n"},
        "zmqcluster/otp/task.py:1: zmqcluster.otp.agent is imported by a string",
    ),
    "the core by another door": (
        {"zmqcluster/otp/task.py": "from zmqcluster._core import spawn\n"},
        "zmqcluster/otp/task.py:1: zmqcluster._core is imported, not zmqcluster.core",
    ),
}


@pytest.mark.parametrize(("files", "finding"), PLANTED.values(), ids=PLANTED)
def test_rule_bites_on_planted_import(files: dict[str, str], finding: str) -> None:
    assert finding in findings(files)


def test_rule_bites_on_planted_cycle_with_the_way_round() -> None:
    files = {
        "zmqcluster/otp/supervisor.py": "from zmqcluster.otp.task import Task\n",
        "zmqcluster/otp/task.py": "from zmqcluster.otp import agent\n",
        "zmqcluster/otp/agent.py": "import zmqcluster.otp.supervisor\n",
    }
    found = findings(files)
    assert len(found) == 3
    assert found[2] == (
        "zmqcluster/otp/task.py:1: an import cycle: zmqcluster.otp.task -> zmqcluster.otp.agent"
        " -> zmqcluster.otp.supervisor -> zmqcluster.otp.task"
    )


def test_rule_bites_on_cycle_through_own_package() -> None:
    files = {
        "zmqcluster/otp/__init__.py": "from zmqcluster.otp.task import Task\n",
        "zmqcluster/otp/task.py": "from . import Agent\n",
    }
    assert any("an import cycle" in each for each in findings(files))


def test_rule_bites_on_cycle_between_cython_modules() -> None:
    files = {
        "zmqcluster/_core.pyx": "from zmqcluster.native.timer_wheel cimport Wheel\n",
        "zmqcluster/native/timer_wheel.pxd": "from zmqcluster._core cimport Scheduler\n",
    }
    assert any("an import cycle" in each for each in findings(files))


ALLOWED = {
    "the door to durable workers": {DOOR_FILE: f"def durability_of():\n    from {DOOR_TARGET} import define_class\n"},
    "a lower row": {"zmqcluster/network/wire/frames.py": "from zmqcluster.network.protocol.effects import Send\n"},
    "a module of its folder": {"zmqcluster/otp/task.py": "from zmqcluster.otp.agent import Agent\n"},
    "zmq at home": {"zmqcluster/network/transport/zeromq/sockets.py": "import zmq\n"},
    "msgpack at home": {"zmqcluster/network/wire/msgpack_codec.py": "import msgpack\n"},
    "random for its types in a protocol core": {
        "zmqcluster/network/protocol/session/session.py": "if TYPE_CHECKING:\n    from random import Random\n"
    },
    "the facade by the demo": {"zmqcluster/demo/node.py": "import zmqcluster as zc\n"},
    "modules of the core": {"zmqcluster/_core.pyx": "from zmqcluster.native.hash_ring cimport HashRing  # owners\n"},
    "a module's own .pxd": {"zmqcluster/native/timer_wheel.pyx": "from zmqcluster.native.timer_wheel cimport Wheel\n"},
    "a condition in a .pyx": {"zmqcluster/_core.pyx": "if PY < 314:\n    from _asyncio import tasks\n"},
    "the word in prose": {"zmqcluster/_core.pyx": '"""Say import when you import.\n\nfrom here to there"""\n'},
}


@pytest.mark.parametrize("files", ALLOWED.values(), ids=ALLOWED)
def test_rule_lets_good_import_pass(files: dict[str, str]) -> None:
    assert findings(files) == []


def test_module_of_package_is_its_folder() -> None:
    assert module_of("zmqcluster/otp/__init__.py") == "zmqcluster.otp"
    assert module_of("zmqcluster/_core.pyx") == "zmqcluster._core"
