"""A web server that has used its client, and then forks a process for each index of LIBRARIES in its input.

It prints the pid. The process makes transactions until it is killed, and rolls the odd ones back.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from contextlib import suppress

import django
import psycopg
from django.conf import settings
from django.db import connection, transaction
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import zmqcluster as zc
from tests.support.django_apps.signups.workers import mailers

URL = os.environ["ZMQCLUSTER_STORE"]
# A sequence survives rollbacks and kills, so it counts the transactions.
SIGN_UP = "INSERT INTO users (id) VALUES (nextval('numbers')) RETURNING id"
WORK_S = 0.005  # of a view after its send, which also leaves CPU to the nodes
cluster = zc.client(mailers)


class Declined(Exception):
    pass


def welcome(user: int):
    return mailers[str(user // 2 % 50)].welcome.enqueue


def decide(user: int) -> None:
    time.sleep(WORK_S)
    if user % 2:
        raise Declined


def with_django(end: int, user: int = 0) -> None:
    while user < end:
        with suppress(Declined), transaction.atomic(), connection.cursor() as cursor:
            (user,) = cursor.execute(SIGN_UP).fetchone()
            welcome(user).using(connection)(user)
            decide(user)


def with_psycopg(end: int, user: int = 0) -> None:
    with psycopg.connect(URL) as database:
        while user < end:
            with suppress(Declined), database.transaction():
                (user,) = database.execute(SIGN_UP).fetchone()
                welcome(user).using(database)(user)
                decide(user)


async def with_sqlalchemy(end: int, user: int = 0) -> None:
    named = {"server_settings": {"application_name": os.environ["PGAPPNAME"]}}
    engine = create_async_engine(URL.replace("://", "+asyncpg://"), connect_args=named)
    while user < end:
        with suppress(Declined):
            async with AsyncSession(engine) as session, session.begin():
                user = await session.scalar(text(SIGN_UP))
                await welcome(user).using(session)(user)
                decide(user)
    await engine.dispose()


LIBRARIES = [with_django, with_psycopg, lambda end: asyncio.run(with_sqlalchemy(end))]

if __name__ == "__main__":
    found = conninfo_to_dict(URL)
    database = {"NAME": found["dbname"], "HOST": found["host"], "USER": found["user"]}
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **database}})
    django.setup()
    with_psycopg(2)
    for line in sys.stdin:
        if not (pid := os.fork()):
            os.environ["PGAPPNAME"] = str(os.getpid())
            LIBRARIES[int(line)](sys.maxsize)
        print(pid, flush=True)
