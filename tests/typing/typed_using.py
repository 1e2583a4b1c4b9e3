"""The types of ``enqueue.using``. Not run: see ``test_typing.py``."""

from __future__ import annotations

from typing import assert_type

import psycopg
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession, async_scoped_session
from sqlalchemy.orm import Session

import zmqcluster as zc


class Order(zc.GenServer, durable="typed using orders"):
    @zc.cast
    def note(self, text: str) -> None: ...

    @zc.job
    async def checkout(order: Order, cents: int) -> None: ...


order = zc.Workers(Order)["7"]


def view(connection: Session | psycopg.Connection | str) -> None:
    assert_type(order.note.enqueue.using(connection)("paid"), None)
    order.checkout.start.enqueue.after(5).using(connection)(100)
    order.note.enqueue.using(connection)(1)  # E: Argument 1


async def route(
    connection: AsyncSession | AsyncConnection | async_scoped_session[AsyncSession] | psycopg.AsyncConnection,
) -> None:
    await order.checkout.start.enqueue.using(connection).after(5)(100)
    order.note.enqueue.using(connection)("paid")  # E: Value of type "Coroutine[Any, Any, None]" must be used
