"""Under TestClient, an application reaches its own database and services beside the node of the test."""

import asyncio
from contextlib import asynccontextmanager

import httpx
import psycopg
import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient

import zmqcluster as zc
from tests.support.postgres_server import new_database

pytestmark = pytest.mark.cluster


class Total(zc.GenServer, durable="totals_of_routes_with_sockets"):
    value: int = 0

    @zc.call
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value


totals = zc.Workers(Total)


def test_a_route_waits_for_a_slow_query_in_real_time(node):
    app, url = FastAPI(lifespan=zc.client(totals)), new_database()

    @app.get("/")
    async def query():
        async with asyncio.timeout(60), await psycopg.AsyncConnection.connect(url) as connection:
            row = await (await connection.execute("SELECT 7, pg_sleep(0.3)")).fetchone()
        return await totals["a"].add(row[0])

    with TestClient(app) as client:
        assert client.get("/").json() == 7


async def answer(reader, writer):
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 1\r\n\r\n5")
    writer.close()


async def test_an_open_socket_does_not_slow_the_time_between_requests(node):
    @asynccontextmanager
    async def lifespan(app):
        async with zc.client(totals), await asyncio.start_server(answer, "127.0.0.1", 0) as app.state.partner:
            yield

    app = FastAPI(lifespan=lifespan)

    @app.get("/")
    async def fetch():
        async with httpx.AsyncClient(trust_env=False) as http:
            response = await http.get(f"http://127.0.0.1:{app.state.partner.sockets[0].getsockname()[1]}")
        return await totals["a"].add(response.json())

    with TestClient(app) as client:
        assert client.get("/").json() == 5
        await asyncio.sleep(500)
        assert client.get("/").json() == 10
        with pytest.raises(zc.UsageError, match="real I/O"):
            await asyncio.open_connection(*app.state.partner.sockets[0].getsockname())
