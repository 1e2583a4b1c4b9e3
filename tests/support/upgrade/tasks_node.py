"""A node with Django's tasks, for either release. It answers lines of JSON: the name of a function, and its arguments.

``enqueue`` may say after how many commits of a task's worker the store takes no more, as if the node had been killed.
"""

import asyncio
import json
import os
import sys
from collections import Counter
from importlib import import_module

import django
from django.conf import settings

import zmqcluster as zc

STORE, NAME, *OTHERS = sys.argv[1:]
OPTIONS = {"STORE": STORE, "LIMITS": {"default": {"running": 50}}}
TASKS = {"default": {"BACKEND": "zmqcluster.django.TaskBackend", "OPTIONS": OPTIONS}}
settings.configure(INSTALLED_APPS=["zmqcluster.django"], TASKS=TASKS)
django.setup()
framework = import_module("django.tasks")
options = import_module("zmqcluster.django.backend").the_backend().parsed_options

runs = []
commits_max = {}
commits = Counter()
saved = set()  # the tasks whose result the store has, as a step or in their state


@framework.task(takes_context=True)
def work(context, fails):
    runs.append(context.task_result.id)
    if fails and os.path.exists("broken"):
        raise ValueError("broken")
    return NAME


def cut_commits(store_class):
    save = store_class.save

    async def save_some(store, changes):
        is_kept = [commits[each.key.name] < commits_max.get(each.key.name, sys.maxsize) for each in changes]
        kept = [change for change, keeps in zip(changes, is_kept, strict=True) if keeps]
        answers = iter(await save(store, kept) if kept else ())
        commits.update(change.key.name for change in changes)
        saved.update(each.key.name for each in kept if "finished_at" in repr((each, getattr(each, "rows", ()))))
        return [next(answers) if keeps else True for keeps in is_kept]

    store_class.save = save_some


async def enqueue(fails=False, count=None):
    result = await work.aenqueue(fails)
    if count is not None:
        commits_max[result.id] = count
    return result.id


async def is_cut(result_id):
    """Whether a task has had all its commits."""
    return commits[result_id] >= commits_max[result_id]


async def is_saved(result_id):
    return result_id in saved


async def status(result_id):
    result = await work.aget_result(result_id)
    return [result.status, *(error.exception_class.__name__ for error in result.errors)]


async def has_run():
    return runs


async def members():
    return len(options.workers.supervisor.members())


async def open_jobs():
    return {key: [job.name, job.status] async for key, job in options.workers.jobs()}


async def listed():
    try:
        page = await import_module("zmqcluster.django.operations").list_tasks(options.workers)
    except zc.IndexNotReady:
        return None
    return {task.id: task.status for task in page.tasks}


async def serve():
    cut_commits(type(zc.node().store))
    await zc.Supervisor.start_link(options.children)
    while line := await asyncio.to_thread(sys.stdin.readline):
        function, *arguments = json.loads(line)
        print(json.dumps(await globals()[function](*arguments)), flush=True)
    if commits_max:
        os._exit(0)


def main():
    zc.run(serve, store=STORE, name=NAME, topologies=[zc.Static(OTHERS)] if OTHERS else [])
