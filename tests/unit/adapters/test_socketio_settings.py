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
        Manager("chat").set_server(server)


def test_manager_of_the_other_kind_is_refused():
    with pytest.raises(zc.ConfigError, match="needs AsyncManager"):
        socketio.AsyncServer(client_manager=Manager("chat"), async_mode="asgi")
    with pytest.raises(zc.ConfigError, match="needs Manager"):
        socketio.Server(client_manager=AsyncManager("chat"), async_mode="threading")


@pytest.mark.parametrize("manager_class", [Manager, AsyncManager])
def test_settings_are_those_of_a_bus(manager_class):
    assert manager_class("shop").bus.scope == "shop"
    with pytest.raises(zc.ConfigError, match="no argument 'url'"):
        manager_class("shop", url="redis://")


@pytest.mark.parametrize("manager_class", [Manager, AsyncManager])
def test_missing_scope_is_refused_with_the_line_to_write(manager_class):
    name = manager_class.__name__
    with pytest.raises(zc.ConfigError, match=rf"write {name}\('myapp'\)"):
        manager_class(write_only=True)
