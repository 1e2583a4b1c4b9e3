"""A node whose jobs call a provider under a limit. It answers lines as upgrade/index_node.py does."""

import asyncio
import json
import sys

import zmqcluster as zc

RATE, PERIOD_S = 40, 2.0
provider = zc.Limit("provider", running=8, rate=(RATE, PERIOD_S))


class Caller(zc.GenServer, durable="test limited callers"):
    @zc.job
    async def call(caller, port: int | None) -> None:
        await zc.step("request", request, port, limit=provider(group=zc.own_key()[-1]))


callers = zc.Workers(Caller)


async def request(port: int | None) -> None:
    if port is not None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        try:
            writer.write(f"GET /{zc.own_key()} HTTP/1.0\r\n\r\n".encode())
            assert (await reader.read()).startswith(b"HTTP/1.0 200")
        finally:
            writer.close()


async def start_tree() -> None:
    await zc.Supervisor.start([callers, provider])


async def start_jobs(count: int, port: int | None) -> None:
    await asyncio.gather(*[callers[str(number)].call.start.within(60)(port) for number in range(count)])


async def jobs() -> list[list[str]]:
    return [[job.status, job.problem] async for _, job in callers.jobs()]


async def permits() -> int:
    status = await provider.status()
    return status.holders + status.backlog


async def has_limit() -> bool:
    from zmqcluster.durable.state.state_writer import awake_servers

    return awake_servers("zmqcluster.limit:provider").count > 0


async def peers() -> int:
    return len(zc.node().nodes())


async def serve() -> None:
    while line := await asyncio.to_thread(sys.stdin.readline):
        function, *arguments = json.loads(line)
        try:
            answer = await globals()[function](*arguments)
        except zc.ClusterError as error:
            answer = str(error)
        print(json.dumps(answer), flush=True)


def main() -> None:
    store, name, *others = sys.argv[1:]
    zc.run(serve, store=store, name=name, topologies=[zc.Static(others)] if others else [])
