"""The recipe for WebSocket rooms of docs/integrations/browser.md, in two real servers."""

from contextlib import ExitStack

import pytest
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

from tests.support.web.browser_site import WITHIN_S, Site

pytestmark = pytest.mark.cluster


def test_members_of_a_room_hear_each_other_across_workers(tmp_path):
    def join(server, room):
        url = f"ws://127.0.0.1:{site.ports[server]}/rooms/{room}"
        return stack.enter_context(connect(url, open_timeout=WITHIN_S, proxy=None))

    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        for name in "ab":
            site.serve(name, "uvicorn rooms_app:app --fd {} --log-level warning")
        speaker, listener, outsider = join("a", "red"), join("b", "red"), join("b", "blue")
        join("b", "red").close()
        speaker.send("hello")
        assert [speaker.recv(WITHIN_S), listener.recv(WITHIN_S)] == ["hello", "hello"]
        outsider.send("alone")
        assert outsider.recv(WITHIN_S) == "alone"
        with pytest.raises(InvalidStatus, match="403"):
            join("a", "*")

        for name, server in site.processes.items():
            server.terminate()
            server.wait(WITHIN_S)
            assert site.log(name) == ""
