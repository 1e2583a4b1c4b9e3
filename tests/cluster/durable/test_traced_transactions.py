"""The trace of a view continues through ``enqueue.using``, which makes its letter in the thread of the node."""

import asyncio
from queue import SimpleQueue

import psycopg
import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

import zmqcluster as zc
from tests.support.postgres_server import new_database

pytestmark = pytest.mark.cluster

seen: SimpleQueue[int] = SimpleQueue()


class Mailer(zc.GenServer, durable="traced-mailers"):
    count: int = 0

    @zc.cast
    def welcome(self) -> None:
        seen.put(trace.get_current_span().get_span_context().trace_id)


mailers = zc.Workers(Mailer)


def test_letter_of_a_transaction_has_the_trace_of_its_view(request: pytest.FixtureRequest) -> None:
    url, provider = new_database(), TracerProvider()

    def view() -> None:
        with psycopg.connect(url) as connection:
            mailers["ada"].welcome.enqueue.using(connection)()

    async def async_view() -> None:
        async with await psycopg.AsyncConnection.connect(url) as connection:
            await mailers["ada"].welcome.enqueue.using(connection)()

    async def main() -> None:
        await zc.Supervisor.start_link([mailers])
        for work in (lambda: asyncio.to_thread(view), async_view):
            with provider.get_tracer("web").start_as_current_span("view") as span:
                await work()
            assert await asyncio.to_thread(seen.get, timeout=20) == span.get_span_context().trace_id
        await async_view()
        assert await asyncio.to_thread(seen.get, timeout=20) == 0

    zc.trace_calls(provider)
    request.addfinalizer(lambda: zc.trace_calls(enabled=False))
    zc.run(main, store=url)
