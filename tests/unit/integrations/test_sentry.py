"""Sentry's scopes and reports, with the real SDK. It patches Python, so it is never imported into this process."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.django_apps.django_project import tutorial_project
from tests.support.node_process import free_name

ROOT = Path(__file__).parents[3]

LATE_IMPORT = """
import json, sys, zmqcluster as zc

async def main():
    assert "sentry_sdk" not in sys.modules
    from tests.support.runtime import sentry_cases as cases
    cases.start_sentry()
    cases.serve("main")
    desk = await cases.AsyncDesk.start("init")
    await desk.ask_slowly("ada")
    await desk.ask_slowly("bob")
    print(json.dumps({name: sorted(customers) for name, customers in cases.messages().items()}))

zc.run(main)
"""
THREADS_AND_CRASH = """
import asyncio, json, zmqcluster as zc
from tests.support.runtime import sentry_cases as cases

class Desk(zc.GenServer):
    @zc.call
    async def ask(self, customer):
        cases.serve(f"handler of {customer}")
        await asyncio.get_running_loop().run_in_executor(None, cases.serve, customer)

async def main():
    cases.serve("main")
    desk = await Desk.start()
    await desk.ask("ada")
    await desk.ask("bob")
    raise KeyError

cases.start_sentry()
cases.serve("program")
try:
    zc.run(main, threads_max=1)
except KeyError:
    cases.sentry_sdk.capture_message("crash")
print(json.dumps({name: sorted(customers) for name, customers in cases.messages().items()}))
"""
SETTINGS = """
import logging, sys

if "runnode" in sys.argv:
    from sentry_sdk.integrations.django import DjangoIntegration
    from sentry_sdk.integrations.logging import LoggingIntegration
    from tests.support.runtime.sentry_cases import sentry_sdk, start_sentry

    start_sentry(integrations=[DjangoIntegration(), LoggingIntegration(event_level={})])
    sentry_sdk.set_tag("region", "north")
"""
TASKS = """
import sys

cases = sys.modules.get("tests.support.runtime.sentry_cases")  # only the node has it

@task
def plain(customer):
    cases.serve(customer)

@task
async def awaiting(customer):
    await cases.serve_later(customer)

@task
def reports():
    errors = [[*cases.customers_of(each), each["tags"]["region"], cases.raiser_of(each)] for each in cases.errors()]
    transactions = [each.get("transaction") for each in cases.errors()]
    return [errors, transactions, {name: sorted(customers) for name, customers in cases.messages().items()}]
"""
ENQUEUE = """
import json
for each in (plain, awaiting):
    for customer in ("ada", "failing", "bob"):
        result = each.enqueue(f"{customer} {each.name}")
        while not result.is_finished:
            time.sleep(0.05)
            result.refresh()
print(json.dumps(outcome(reports.enqueue().id)))
"""


def output_of(*arguments: str) -> str:
    done = subprocess.run([sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_each_handler_process_job_and_step_has_its_own_scope() -> None:
    output_of("-m", "pytest", "-q", "-p", "no:cacheprovider", "tests/support/runtime/sentry_cases.py")


def test_sentry_may_be_imported_after_the_start_of_the_node() -> None:
    assert json.loads(output_of("-c", LATE_IMPORT)) == {name: [name] for name in ("main", "init", "ada", "bob")}


def test_executor_uses_the_scope_of_its_caller_and_main_that_of_the_program() -> None:
    messages = json.loads(output_of("-c", THREADS_AND_CRASH))
    assert messages["ada"] == ["ada", "handler of ada", "program"]
    assert messages["bob"] == ["bob", "handler of bob", "program"]
    assert messages["crash"] == ["main", "program"]


@pytest.mark.parametrize("event_level", ["None", "logging.ERROR"])
def test_failed_django_task_is_reported_once_with_its_own_scope(tmp_path: Path, event_level: str) -> None:
    with tutorial_project(tmp_path) as project:
        project.append("settings.py", SETTINGS.format(event_level))
        project.append("tasks.py", TASKS)
        project.start("manage.py", "runnode", free_name("django"))
        errors, transactions, messages = json.loads(project.shell(ENQUEUE))
    assert errors == [["failing plain", "north", "serve"], ["failing awaiting", "north", "serve"]]
    assert transactions == ["shop.tasks.plain", "shop.tasks.awaiting"]
    assert len(messages) == 6
    assert messages == {name: [name] for name in messages}
