"""A job whose code a test supplies, and can replace."""

import asyncio

import pytest

import zmqcluster as zc


class Stage(zc.GenServer, durable="scripted stages"):
    @zc.job
    async def play(stage):
        return await Script.body()


stages = zc.Workers(Stage)


class Script:
    """``ran`` has the names of the steps of ``step`` whose functions have run."""

    body = None

    def __init__(self):
        self.job, self.id, self.ran = stages["a"].play, "", []

    async def start(self, body, then_s=1):
        Script.body = body
        self.id = await self.job.start()
        await asyncio.sleep(then_s)

    async def restart(self, body=None, then_s=1):
        """Kill the job's worker, and let the job resume."""
        Script.body = body or Script.body
        await self.job.list()
        zc.exit(stages.names.via("a").whereis(), zc.Kill())
        await asyncio.sleep(0.01)
        await self.job.list()
        await asyncio.sleep(then_s)

    def step(self, name, takes_s=0, **options):
        async def effect():
            self.ran.append(name)
            await asyncio.sleep(takes_s)
            if name == "down":
                raise ConnectionError
            return name

        return zc.step(name, effect, **options)

    async def result(self):
        return await self.job.result(self.id, timeout_s=400)

    async def problem(self):
        """Return why the job is held."""
        (job,) = await self.job.list()
        assert job.status == "waiting"
        return job.problem


@pytest.fixture
async def script(node):
    await zc.Supervisor.start_link([stages])
    return Script()


def is_resumed():
    return zc.current_job().attempt > 1


async def leave_memory():
    await zc.sleep("ends the attempt", 100)
