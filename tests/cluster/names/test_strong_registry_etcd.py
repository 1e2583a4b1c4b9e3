"""StrongRegistry with ``backend=Etcd``, against three etcd-servers that the tests start, kill and freeze."""

import asyncio
import itertools
import json
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer

from tests.support.discovery.etcd_cluster import EtcdCluster, needs_etcd, running_etcd
from tests.support.node_process import free_port
from tests.support.running import end_of, now_ms, run_real, until
from tests.unit.cluster.strong_registry.test_strong_registry import cases
from zmqcluster.cluster.strong_registry.handle import StrongRegistry
from zmqcluster.errors import AlreadyRegistered, EtcdUnavailable
from zmqcluster.exits import Kill, NameLost
from zmqcluster.network.etcd.client import EtcdClient
from zmqcluster.network.etcd.settings import Etcd
from zmqcluster.network.etcd.transactions import WatchEnded, put
from zmqcluster.otp.gen_server import stop
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import exit, forever, is_alive, spawn, whereis
from zmqcluster.tools.monitoring.diagnosis import voter_problems

pytestmark = [pytest.mark.cluster, needs_etcd]

names = StrongRegistry("main")
prefixes = (f"test-{number}/" for number in itertools.count())


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    """Three servers, which all tests leave as they were."""
    with running_etcd(tmp_path_factory.mktemp("etcd")) as cluster:
        yield cluster


def run_with(backend: Etcd, function: Callable[[], Awaitable[None]]) -> None:
    """Run ``function`` on a node with the registry."""

    async def main() -> None:
        await Supervisor.start_link([StrongRegistry("main", backend=backend)])
        await function()

    run_real(main)


def command(endpoint: str, path: str, **body: Any) -> dict[str, Any]:
    """Do what an administrator does with etcdctl."""
    with urlopen(Request(f"{endpoint}/v3/{path}", json.dumps(body).encode()), timeout=30.0) as answer:
        found: dict[str, Any] = json.load(answer)
        return found


@pytest.mark.parametrize("case", cases, ids=lambda case: case.__name__.removeprefix("test_"))
def test_with_etcd(case: Callable[[], Awaitable[None]], etcd: EtcdCluster) -> None:
    run_with(Etcd(etcd.endpoints, prefix=next(prefixes)), case)


# --- etcd is not reached


def test_register_refuses_in_time_and_names_each_endpoint(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zmqcluster.cluster.strong_registry.server.PATIENCE_MS", 86_400_000)  # the default timeout
    endpoints = [f"http://127.0.0.1:{free_port()}" for _ in range(2)]

    async def main() -> None:
        began_ms = now_ms()
        with pytest.raises(EtcdUnavailable) as refused:
            await names.register("x", timeout_s=0.5)
        with pytest.raises(EtcdUnavailable):
            await names.locate("x", timeout_s=0.5)
        assert now_ms() - began_ms >= 1_000
        (diagnosis,) = voter_problems()
        for text in (str(refused.value), diagnosis):
            assert all(f"{endpoint}: Connect" in text for endpoint in endpoints)

    run_with(Etcd(endpoints), main)


def test_the_port_for_other_members_is_told_from_that_for_clients(etcd: EtcdCluster) -> None:
    async def main() -> None:
        with pytest.raises(EtcdUnavailable, match="does not answer like etcd v3: status 404"):
            await names.register("x", timeout_s=1.0)

    run_with(Etcd(etcd.members[0].peer), main)


def test_a_refused_login_is_told_at_once(tmp_path: Path) -> None:
    async def register() -> None:
        await names.register("x")
        await asyncio.to_thread(etcd.members[0].kill)
        await asyncio.to_thread(etcd.start)  # it has forgotten the login
        await names.register("y", timeout_s=30.0)

    async def be_refused(refusal: str) -> None:
        with pytest.raises(EtcdUnavailable, match=refusal):
            await names.register("x", wait=True)
        with pytest.raises(EtcdUnavailable, match=refusal):
            await names.locate("x", timeout_s=86_400.0)

    with running_etcd(tmp_path, 1) as etcd:
        endpoint = etcd.endpoints[0]
        command(endpoint, "auth/user/add", name="root", password="right")
        command(endpoint, "auth/user/grant", user="root", role="root")
        command(endpoint, "auth/enable")
        run_with(Etcd(endpoint), lambda: be_refused("user name is empty"))
        run_with(Etcd(endpoint, user="root", password="wrong"), lambda: be_refused("invalid user ID or password"))
        run_with(Etcd(endpoint, user="root", password="right"), register)


# --- it goes away and comes back


def test_holders_end_without_a_majority_and_names_are_given_again_with_it(tmp_path: Path) -> None:
    async def main() -> None:
        holder = spawn(forever)
        token = await names.register("x", holder)
        etcd.members[0].kill()
        await names.register("y")  # two of three are a quorum
        await names.unregister("y")
        etcd.members[1].kill()
        assert await end_of(holder) == NameLost("x", "main", token)
        assert not names.state().has_majority
        with pytest.raises(EtcdUnavailable, match=etcd.endpoints[0]):
            await names.register("x", timeout_s=0.5)
        await asyncio.to_thread(etcd.start, *etcd.members[:2])
        assert await names.register("x", wait=True, timeout_s=30.0) > token

    with running_etcd(tmp_path) as etcd:
        run_with(Etcd(etcd.endpoints), main)


def test_a_member_that_hangs_is_passed_over(tmp_path: Path) -> None:
    async def main() -> None:
        holder = spawn(forever)
        await names.register("x", holder)
        etcd.members[0].freeze()  # it is asked first, and may be the leader
        await names.register("y", timeout_s=10.0)
        await asyncio.sleep(6.0)  # the lease of x is renewed by others
        assert is_alive(holder) and names.state().has_majority
        etcd.members[0].resume()

    with running_etcd(tmp_path) as etcd:
        run_with(Etcd(etcd.endpoints), main)


def test_a_lease_that_etcd_has_ended_ends_its_holders(etcd: EtcdCluster) -> None:
    async def main() -> None:
        holder = spawn(forever)
        await names.register("x", holder)
        leases = command(etcd.endpoints[0], "lease/leases")["leases"]
        for lease in leases:
            command(etcd.endpoints[0], "lease/revoke", ID=lease["ID"])
        await end_of(holder)
        await names.register("x")

    run_with(Etcd(etcd.endpoints, prefix=next(prefixes)), main)


# --- what only this backend can get wrong


@asynccontextmanager
async def withholding(endpoint: str, key: str) -> AsyncIterator[tuple[str, list[bytes]]]:
    """Run a server before ``endpoint`` that hangs with the first transaction on ``key``, and return that one too."""
    withheld: list[bytes] = []

    async def pass_on(request: web.Request) -> web.Response:
        body = await request.read()
        if b64encode(key.encode()) in body and not withheld:
            withheld.append(body)
            await asyncio.Event().wait()
        async with ClientSession() as session, session.post(endpoint + request.path, data=body) as answer:
            return web.Response(body=await answer.read(), status=answer.status)

    server = TestServer(web.Application())
    server.app.router.add_post("/{path:.*}", pass_on)
    async with server:
        yield str(server.make_url("")).rstrip("/"), withheld


def test_a_request_that_is_performed_late_takes_no_name(etcd: EtcdCluster) -> None:
    prefix, names = next(prefixes), StrongRegistry("late")

    async def main() -> None:
        async with withholding(etcd.endpoints[0], f"{prefix}late/name/x") as (endpoint, withheld):
            registry = StrongRegistry("late", backend=Etcd([endpoint, *etcd.endpoints], prefix=prefix))
            await Supervisor.start_link([registry])
            await names.register("x")
            await names.unregister("x")
            (body,) = withheld
            await asyncio.to_thread(command, etcd.endpoints[0], "kv/txn", **json.loads(body))
            assert await names.locate("x") is None

    run_real(main)


def test_a_watch_of_a_revision_that_is_compacted_ends(etcd: EtcdCluster) -> None:
    async def main() -> None:
        client = EtcdClient(Etcd(etcd.endpoints), answer_s=10.0)
        first = await client.transact([], [put("watched", b"1")], [])
        last = await client.transact([], [put("watched", b"2")], [])
        await asyncio.to_thread(command, etcd.endpoints[0], "kv/compaction", revision=last.revision)
        with pytest.raises(WatchEnded, match="compact_revision"):
            await anext(client.watch("watched", first.revision))
        assert (await anext(client.watch("watched", last.revision))).record.value == b"2"
        await client.close()

    asyncio.run(main())


def test_a_wait_survives_a_compaction(etcd: EtcdCluster) -> None:
    async def wait() -> None:
        await names.register("x", wait=True)
        await forever()

    async def main() -> None:
        await names.register("x")
        waiter = spawn(wait)
        await asyncio.sleep(0.2)
        revision = command(etcd.endpoints[0], "kv/put", key="YQ==")["header"]["revision"]
        command(etcd.endpoints[0], "kv/compaction", revision=revision)
        await names.unregister("x")
        await until(lambda: names.whereis("x") == waiter)

    run_with(Etcd(etcd.endpoints, prefix=next(prefixes)), main)


def test_names_and_holders_survive_a_crash_of_the_registry(etcd: EtcdCluster) -> None:
    async def main() -> None:
        holder = spawn(forever)
        token = await names.register("x", holder)
        registry = whereis("zmqcluster.strong:main")
        assert registry
        exit(registry, Kill())
        await until(lambda: whereis("zmqcluster.strong:main") not in (None, registry))
        assert await names.locate("x") == (holder, token)
        with pytest.raises(AlreadyRegistered):
            await names.register("x")
        exit(holder, Kill())
        await end_of(holder)
        assert await names.register("x") > token

    run_with(Etcd(etcd.endpoints, prefix=next(prefixes)), main)


def test_a_program_that_ends_leaves_nothing_in_etcd(etcd: EtcdCluster) -> None:
    async def main() -> None:
        await names.register("x")
        await names.register("y", spawn(forever))

    backend = Etcd(etcd.endpoints, prefix=next(prefixes))
    run_with(backend, main)
    first, end = (b64encode(key.encode()).decode() for key in (backend.prefix, backend.prefix + "~"))
    assert "kvs" not in command(etcd.endpoints[0], "kv/range", key=first, range_end=end)


def test_a_registry_that_is_stopped_ends_its_holders_and_frees_their_names(etcd: EtcdCluster) -> None:
    async def main() -> None:
        registry = StrongRegistry("stopped", backend=Etcd(etcd.endpoints, prefix=next(prefixes)))
        supervisor = await Supervisor.start_link([registry])
        holder = spawn(forever)
        token = await registry.register("x", holder)
        await stop(supervisor)
        await Supervisor.start_link([registry])
        assert await registry.register("x", wait=True) > token
        assert not is_alive(holder)

    run_real(main)


def test_a_key_of_somebody_else_is_named(etcd: EtcdCluster) -> None:
    async def main() -> None:
        with pytest.raises(EtcdUnavailable, match="'other/main/name/x': its value b'1' is not a holder"):
            await names.register("x")

    command(etcd.endpoints[0], "kv/put", key="b3RoZXIvbWFpbi9uYW1lL3g=", value="MQ==")
    run_with(Etcd(etcd.endpoints, prefix="other/"), main)
