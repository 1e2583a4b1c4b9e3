"""What the managers for python-socketio refuse before their Bus starts."""

import pytest
import socketio

import zmqcluster as zc
from zmqcluster.adapters.socketio import AsyncManager, Manager


@pytest.mark.parametrize("mode", ["gevent", "gevent_uwsgi", "eventlet"])
def test_server_on_greenlets_is_refused(mode):
    server = socketio.Server(async_mode="threading")
    server.eio.async_mode = mode  # these libraries are not installed
    with pytest.raises(zc.ConfigError, match=f"runs on {mode}.*async_mode='threading'"):
        Manager().set_server(server)


def test_manager_of_the_other_kind_is_refused():
    with pytest.raises(zc.ConfigError, match="needs AsyncManager"):
        socketio.AsyncServer(client_manager=Manager(), async_mode="asgi")
    with pytest.raises(zc.ConfigError, match="needs Manager"):
        socketio.Server(client_manager=AsyncManager(), async_mode="threading")


@pytest.mark.parametrize("manager_class", [Manager, AsyncManager])
def test_settings_are_those_of_a_bus(manager_class):
    assert [manager_class().bus.scope, manager_class("shop").bus.scope] == ["socketio", "shop"]
    with pytest.raises(zc.ConfigError, match="no argument 'url'"):
        manager_class(url="redis://")
