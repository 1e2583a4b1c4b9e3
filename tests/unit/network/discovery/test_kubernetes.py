"""``Kubernetes`` with an API server that fails. A real one is in tests/kubernetes."""

import asyncio
import logging
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest

from tests.support.discovery.kubernetes_api import CUT, SELECTOR, KubernetesApi, needs_openssl
from tests.support.node_process import ROOT
from tests.support.runtime.busy_threads import busy_threads
from zmqcluster.errors import ConfigError
from zmqcluster.network.discovery.kubernetes import Kubernetes

pytestmark = needs_openssl

Test = Callable[[Kubernetes], Awaitable[None]]


@pytest.fixture
def api(tmp_path: Path) -> Iterator[KubernetesApi]:
    with KubernetesApi(tmp_path) as api:
        yield api


def run(api: KubernetesApi, test: Test, **options: Any) -> None:
    """Run a test with a topology that asks ``api``."""

    async def main() -> None:
        topology = Kubernetes(SELECTOR, "shop", lookup="pods", server=api.url, service_account=api.account, **options)
        try:
            await test(topology)
        finally:
            await topology.withdraw()

    asyncio.run(main())


async def expect(topology: Kubernetes, *hosts: str, within_s: float = 10.0) -> None:
    """Wait until exactly the nodes of these hosts are found."""
    found: list[str] = []
    try:
        async with asyncio.timeout(within_s):
            while (found := sorted(await topology.find())) != sorted(f"shop@{host}" for host in hosts):
                await asyncio.sleep(0.005)
    except TimeoutError:
        pytest.fail(f"found {found} and not {hosts}")


def test_name_of_the_server_is_resolved_while_all_threads_are_busy(api: KubernetesApi) -> None:
    api.set_pods("10.0.0.1")
    api.url = api.url.replace("127.0.0.1", "localhost")

    async def test(topology: Kubernetes) -> None:
        async with busy_threads():
            await expect(topology, "10.0.0.1")

    run(api, test)


def test_certificate_must_have_the_name_and_not_only_the_address(api: KubernetesApi, monkeypatch) -> None:
    async def look_up(host: str) -> list[str]:
        return ["127.0.0.1"]

    monkeypatch.setattr("zmqcluster.network.discovery.kubernetes.look_up", look_up)
    api.url = api.url.replace("127.0.0.1", "other.localhost")

    async def test(topology: Kubernetes) -> None:
        with pytest.raises(OSError, match="CERTIFICATE_VERIFY_FAILED"):
            await topology.find()

    run(api, test)


@pytest.mark.parametrize("end", [KubernetesApi.expire, KubernetesApi.close_watches])
def test_watch_ends_then_what_was_deleted_meanwhile_is_no_longer_found(
    end: Callable[[KubernetesApi], None], api: KubernetesApi
) -> None:
    api.set_pods("10.0.0.1", "10.0.0.2")

    async def test(topology: Kubernetes) -> None:
        await expect(topology, "10.0.0.1", "10.0.0.2")
        await asyncio.to_thread(api.await_watch)
        api.set_pods("10.0.0.2")
        end(api)
        await expect(topology, "10.0.0.2")

    run(api, test)


@pytest.mark.parametrize(("status", "message"), [(429, "TooManyRequests"), (500, "InternalError"), (CUT, "")])
def test_server_fails_then_an_error_with_its_reason_and_later_the_nodes(
    status: int, message: str, api: KubernetesApi
) -> None:
    api.set_pods("10.0.0.1")

    async def test(topology: Kubernetes) -> None:
        api.fail(status)
        with pytest.raises(OSError, match=f"{api.url}.*{message}"):
            await topology.find()
        api.fail(None)
        await expect(topology, "10.0.0.1")

    run(api, test)


def test_watches_end_at_once_then_each_search_lists_and_begins_a_single_one(api: KubernetesApi) -> None:
    api.is_buffered = True

    async def test(topology: Kubernetes) -> None:
        await expect(topology)
        api.set_pods("10.0.0.1")
        await expect(topology, "10.0.0.1")
        watches = [path for path in api.requests if "watch=true" in path]
        assert len(watches) <= len(api.requests) / 2

    run(api, test)


@pytest.mark.parametrize(("level", "is_logged"), [(logging.INFO, False), (logging.DEBUG, True)])
def test_own_requests_are_logged_for_debugging_and_those_of_the_program_always(
    level: int, is_logged: bool, api: KubernetesApi, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(level)

    async def test(topology: Kubernetes) -> None:
        await topology.find()
        async with httpx2.AsyncClient(transport=httpx2.MockTransport(lambda _: httpx2.Response(200))) as client:
            await client.get("http://program.test/")

    run(api, test)
    assert (f"GET {api.url}" in caplog.text) == is_logged
    assert "GET http://program.test/" in caplog.text


def test_first_search_then_nothing_is_imported_on_the_event_loop(api: KubernetesApi) -> None:
    topology = f"Kubernetes('a=b', 'shop', lookup='pods', server={api.url!r}, service_account={str(api.account)!r})"
    command = [sys.executable, "-m", "tests.support.discovery.first_search", topology]
    assert subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout == "[]\n"


def test_certificate_of_another_authority_then_refused(api: KubernetesApi, tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    other = KubernetesApi(tmp_path / "other")

    async def test(topology: Kubernetes) -> None:
        (api.account / "ca.crt").write_bytes((other.account / "ca.crt").read_bytes())
        with pytest.raises(OSError, match="certificate verify failed"):
            await topology.find()

    run(api, test)
    other.close()
    assert api.requests == []


def test_no_service_account_then_the_error_says_why(tmp_path: Path) -> None:
    topology = Kubernetes(SELECTOR, "shop", server="https://127.0.0.1:1", service_account=tmp_path)
    with pytest.raises(OSError, match=f"{tmp_path} lacks .*automountServiceAccountToken"):
        asyncio.run(topology.find())


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"selector": ""}, "selector is text such as"),
        ({"lookup": "services"}, "lookup is one of endpoints, pods, not 'services'"),
        ({"naming": "name"}, "naming is one of ip, dns, hostname, not 'name'"),
        ({"server": "http://127.0.0.1:1"}, "begins with https://"),
        ({"node_basename": "a b"}, "a b"),
        ({"namespaces": "prod"}, "did you mean namespace?"),
    ],
)
def test_wrong_options_then_an_error_that_says_what_is_right(options: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError) as raised:
        Kubernetes(**{"selector": SELECTOR, "node_basename": "shop"} | options)
    assert message in str(raised.value)
