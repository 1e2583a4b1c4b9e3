"""``bus.wrap`` around a raw ASGI application that raises at ``lifespan.startup``: it runs without a lifespan."""

import pytest

from tests.support.bus.scripts import scripts

pytestmark = pytest.mark.cluster

SERVER = """
    import http.client, socket, uvicorn
    bus = zc.AsyncBus("f")
    async def count(message):
        while not server.should_exit:
            await asyncio.sleep(0.01)
        await asyncio.sleep(1)  # longer than the shutdown of uvicorn itself
        print("counted")
    async def application(scope, receive, send):
        await receive()
        if scope["type"] == "http":
            pass  # registers
        await bus.publish("visits", scope["path"])  # a lifespan has no path
        await send({{"type": "http.response.start", "status": 200}})
        await send({{"type": "http.response.body", "body": b"hello"}})
    def visit():
        connection = http.client.HTTPConnection(*listener.getsockname())
        connection.request("GET", "/")
        print(connection.getresponse().read().decode())
        server.should_exit = True
    listener = socket.create_server(("127.0.0.1", 0))
    server = uvicorn.Server(uvicorn.Config(bus.wrap(application), lifespan="{}", access_log=False))
    threading.Thread(target=visit, daemon=True).start()
    server.run([listener])
"""


def test_exception_at_its_startup_is_logged_and_the_server_continues(tmp_path):
    pytest.importorskip("uvicorn")
    with scripts(tmp_path) as start:
        printed, logged = start(SERVER.format("on")).communicate()
    assert printed == "hello\n", logged
    assert "has raised an exception at lifespan.startup" in logged and "KeyError: 'path'" in logged


def test_bus_closes_gracefully_at_sigterm_if_uvicorn_has_continued(tmp_path):
    """uvicorn raises the signal again when it has stopped, so only the lifespan can let the handler finish."""
    pytest.importorskip("uvicorn")
    source = SERVER.format("auto").replace("server.should_exit = True", "os.kill(os.getpid(), signal.SIGTERM)")
    with scripts(tmp_path) as start:
        printed, logged = start(source.replace("pass  # registers", "await bus.on('visits', count)")).communicate()
    assert printed.split() == ["hello", "counted"], logged
