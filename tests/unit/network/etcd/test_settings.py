"""Etcd: what it takes as endpoints, and what bad input gets."""

import ssl
import sys
from typing import Any

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.network.etcd.settings import Etcd


@pytest.mark.parametrize(
    ("endpoints", "urls"),
    [
        (["http://a:2379", "https://b:2379/"], ("http://a:2379", "https://b:2379")),
        ("10.0.0.1:2379, 10.0.0.2:2379", ("http://10.0.0.1:2379", "http://10.0.0.2:2379")),
        (["http://[::1]:2379", "http://[::1]:2379"], ("http://[::1]:2379",)),
    ],
)
def test_endpoints_are_urls_in_a_list_or_a_string(endpoints: Any, urls: tuple[str, ...]) -> None:
    assert Etcd(endpoints).endpoints == urls


@pytest.mark.parametrize(
    "endpoints",
    ["", [], "a", "http://a", "http://a:x", "ftp://a:1", "http://a:2379/v3", "http://u:p@a:1", [None], ["a@h"]],
)
def test_anything_else_is_refused(endpoints: Any) -> None:
    with pytest.raises(ConfigError, match=r"http://10\.0\.0\.1:2379"):
        Etcd(endpoints)


def test_a_user_has_a_password_that_is_not_shown() -> None:
    with pytest.raises(ConfigError, match="password"):
        Etcd("a:1", user="app")
    assert "secret" not in repr(Etcd("a:1", user="app", password="secret"))


def test_it_needs_its_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "zmqcluster.network.etcd.client", raising=False)
    monkeypatch.setitem(sys.modules, "aiohttp", None)
    with pytest.raises(ConfigError, match=r"needs aiohttp: pip install 'zmqcluster\[etcd\]'"):
        Etcd("a:1")


def test_password_and_ssl_make_https_the_default_scheme() -> None:
    assert Etcd("a:1,http://b:1", user="app", password="secret").endpoints == ("https://a:1", "http://b:1")
    assert Etcd("a:1", ssl=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)).endpoints == ("https://a:1",)


def test_password_in_an_endpoint_is_not_shown() -> None:
    with pytest.raises(ConfigError, match="without a login") as refusal:
        Etcd("https://app:hunter2@a:1")
    assert "hunter2" not in str(refusal.value)
