"""An application with real settings in its arguments.

tests/cluster/django_apps/test_isolation.py adds those of other sources.
"""

import asyncio
import os
import time
from contextlib import asynccontextmanager

import django
import flask
from django.conf import settings
from django.http import JsonResponse
from django.urls import path
from fastapi import FastAPI, WebSocket

import zmqcluster as zc


class Cart(zc.GenServer, durable="isolated-carts"):
    items: list[str] = []

    @zc.call
    def add(self, item: str) -> list[str]:
        self.items.append(item)
        return self.items

    @zc.stream
    async def each(self):
        for item in self.items:
            yield item


carts, news = zc.Workers(Cart), zc.PubSub("news")


class Shop(zc.Supervisor):
    children = (carts,)


REAL = {"store": os.environ["SHOP_STORE"], "topologies": [zc.Local()]}
client = zc.client(carts, news, **REAL)
background = zc.Background(Shop, name="background@127.0.0.1", **REAL)


@asynccontextmanager
async def with_running(app):
    async with zc.running(Shop, name="web@127.0.0.1", **REAL):
        yield


@asynccontextmanager
async def with_client(app):
    async with zc.client(carts):
        await carts["warm"].add("up")
        yield


def load_dotenv():
    os.environ["ZMQCLUSTER_TOPOLOGIES"] = "Local"


def fastapi_app(lifespan=client):
    app = FastAPI(lifespan=lifespan)

    @app.post("/add/{item}")
    async def add(item: str, after_s: float = 0):
        await asyncio.sleep(after_s)
        return await carts["ada"].add(item)

    @app.post("/plain/{item}")
    def plain(item: str):
        time.sleep(0.02)  # as a database query does
        return client.run(carts["ada"].add, item)

    @app.websocket("/socket")
    async def socket(socket: WebSocket):
        await socket.accept()
        await socket.send_json(await carts["ada"].add(await socket.receive_text()))

    return app


def flask_app(cluster):
    app = flask.Flask("shop")
    app.testing = True

    @app.post("/add/<item>")
    def add(item):
        return cluster.run(carts["ada"].add, item)

    @app.get("/each")
    def each():
        return flask.Response(cluster.iterate(carts["ada"].each))

    return app


def plain_view(request, item):
    return JsonResponse(client.run(carts["ada"].add, item), safe=False)


async def async_view(request, item):
    return JsonResponse(await client.arun(carts["ada"].add, item), safe=False)


urlpatterns = [path("plain/<item>", plain_view), path("async/<item>", async_view)]
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["testserver"], DATABASES={"default": database})
django.setup()
