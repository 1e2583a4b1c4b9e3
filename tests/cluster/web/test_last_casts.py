"""Django under uvicorn, without ``wrap``: uvicorn's SIGTERM skips the exit hooks, but not the casts of requests."""

import signal

import pytest

from tests.support.bus.scripts import scripts

pytestmark = pytest.mark.cluster

SERVER = """
    import http.client, socket, uvicorn
    from django.conf import settings
    from django.core.asgi import get_asgi_application
    from django.http import HttpResponse
    from django.urls import path

    class Visits(zc.GenServer, durable="visits"):
        count: int = 0
        @zc.cast
        async def add(self):
            while not server.should_exit:
                await asyncio.sleep(0.01)
            await asyncio.sleep(HANDLER_S)  # longer than the shutdown of uvicorn itself
            self.count += 1
            zc.after_commit(print, "counted")

    visits = zc.Workers(Visits)
    node = zc.Background(visits, store=os.path.join(os.environ["HOME"], "state.db"))
    def view(request):
        node.run(visits["home"].add)
        return HttpResponse("hello")
    urlpatterns = [path("", view)]
    settings.configure(ROOT_URLCONF="__main__", ALLOWED_HOSTS=["*"])

    def visit():
        connection = http.client.HTTPConnection(*listener.getsockname(), timeout=20)
        for _ in range(3):  # each response comes while the casts are unconfirmed
            connection.request("POST", "/", bytes(500_000))  # after such a body, the requests share a thread
            print(connection.getresponse().read().decode())
        if REQUESTS_MAX is None:
            os.kill(os.getpid(), signal.SIGTERM)
    listener = socket.create_server(("127.0.0.1", 0))
    config = uvicorn.Config(get_asgi_application(), loop="asyncio", access_log=False, limit_max_requests=REQUESTS_MAX)
    server = uvicorn.Server(config)
    threading.Thread(target=visit, daemon=True).start()
    server.run([listener])
    sys.stdout.flush()
    os._exit(0)  # the node's own shutdown would wait for the handler
"""


def serve(tmp_path, handler_s, requests_max=None):
    pytest.importorskip("uvicorn")
    pytest.importorskip("django")
    with scripts(tmp_path) as start:
        server = start(SERVER.replace("HANDLER_S", str(handler_s)).replace("REQUESTS_MAX", str(requests_max)))
        printed, logged = server.communicate()
    assert server.returncode == (0 if requests_max else -signal.SIGTERM), logged
    return printed.split(), logged


def test_uvicorn_exits_only_after_the_casts_of_its_requests(tmp_path):
    printed, logged = serve(tmp_path, 0.5)
    assert printed == ["hello"] * 3 + ["counted"] * 3, logged
    assert "may be lost" not in logged


@pytest.mark.parametrize("requests_max", [None, 3], ids=["SIGTERM", "limit of requests"])
def test_casts_that_are_never_confirmed_are_logged_and_uvicorn_exits(tmp_path, requests_max):
    printed, logged = serve(tmp_path, 3600, requests_max)
    assert printed == ["hello"] * 3
    assert logged.count("confirmed 3 cast(s), which may be lost") == 1, logged
