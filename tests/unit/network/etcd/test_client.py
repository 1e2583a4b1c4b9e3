"""EtcdClient with servers on loopback that answer as an etcd should not."""

import asyncio
import json
import shutil
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from ssl import PROTOCOL_TLS_SERVER, SSLContext, create_default_context
from typing import Any

import pytest

pytest.importorskip("aiohttp", reason="the extra zmqcluster[etcd] is not installed")

from tests.support.runtime.busy_threads import busy_threads
from zmqcluster.network.etcd.client import EtcdClient
from zmqcluster.network.etcd.settings import Etcd
from zmqcluster.network.etcd.transactions import EtcdRefusal, EtcdUnanswered, WatchEnded, read

ANSWER_S = 0.2
Answer = Callable[[str, Any], bytes]  # of the path and the body of a request, with its token if it has one


def reply(body: Any, status: str = "200 OK", size: int | None = None) -> bytes:
    text = body if isinstance(body, bytes) else json.dumps(body).encode()
    return f"HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {size or len(text)}\r\n\r\n".encode() + text


def granted(cluster: str = "1") -> bytes:
    return reply({"header": {"cluster_id": cluster, "revision": "7"}, "ID": "5"})


@asynccontextmanager
async def serving(answer: Answer, ssl: SSLContext | None = None) -> AsyncIterator[str]:
    """Serve one request per connection with ``answer``; return the endpoint. Without an answer the server hangs."""

    connections: list[asyncio.Task[Any] | None] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.append(asyncio.current_task())
        head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
        size = int(head.split("content-length:")[1].split()[0])
        body = json.loads(await reader.readexactly(size))
        if "authorization: " in head:
            body["its token"] = head.split("authorization: ")[1].split()[0]
        if answered := answer(head.split()[1], body):
            writer.write(answered)
        else:
            await reader.read()
        writer.close()
        await writer.wait_closed()

    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=ssl)
    try:
        yield f"http{'s' if ssl else ''}://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        await asyncio.gather(*filter(None, connections), return_exceptions=True)


def ask(*answers: Answer, user: str = "") -> tuple[EtcdClient, Any]:
    """Ask servers with ``answers`` for a lease; return the client, and the lease or the error."""

    async def main() -> tuple[EtcdClient, Any]:
        servers = [serving(answer) for answer in answers]
        endpoints = [await server.__aenter__() for server in servers]
        client = EtcdClient(Etcd(endpoints, user=user, password=user), answer_s=2 * ANSWER_S)
        try:
            return client, await client.grant_lease(6)
        except (EtcdUnanswered, EtcdRefusal) as error:
            return client, error
        finally:
            await client.close()
            for server in servers:
                await server.__aexit__(None, None, None)

    return asyncio.run(main())


def test_name_of_an_endpoint_is_resolved_while_all_threads_are_busy() -> None:
    async def main() -> int:
        async with serving(lambda *_: granted()) as endpoint, busy_threads():
            client = EtcdClient(Etcd([endpoint.replace("127.0.0.1", "localhost")]), answer_s=10)
            try:
                return await client.grant_lease(6)
            finally:
                await client.close()

    assert asyncio.run(main())


@pytest.mark.parametrize(
    ("answer", "problem"),
    [
        (reply(b'{"header": {"clus', size=500), "payload"),
        (reply(b'{"header": {"clus'), "does not answer like etcd v3"),
        (reply(b"<html>", "404 Not Found"), "does not answer like etcd v3: status 404, '<html>'"),
        (reply({"ok": True}), "does not answer like etcd v3"),
        (reply([]), "does not answer like etcd v3"),
        (reply({"header": {"cluster_id": "1"}}), "its answer lacks 'ID'"),
        (b"SSH-2.0-x\r\n", "HTTP"),
        (b"", "no answer within 0.2 s"),
        (reply({"error": "etcdserver: no leader", "code": 14}, "503 x"), "no leader"),
        (reply({"error": {"grpc_code": 14, "http_code": 503, "message": "etcdserver: no leader"}}), "no leader"),
    ],
)
def test_an_endpoint_that_gives_no_answer_is_named_and_the_next_one_asked(answer: bytes, problem: str) -> None:
    client, error = ask(lambda *_: answer)
    assert isinstance(error, EtcdUnanswered)
    assert problem in str(error) and "http://127.0.0.1:" in str(error)
    assert client.lost_count == 1  # it may have been performed
    assert ask(lambda *_: answer, lambda *_: granted())[1] == 5


@pytest.mark.parametrize(
    "refusal",
    [
        {"error": "etcdserver: permission denied", "message": "etcdserver: permission denied", "code": 7},
        {"code": 7, "message": "etcdserver: permission denied"},  # since etcd 3.6
        {"error": {"grpc_code": 7, "message": "etcdserver: permission denied"}},
        {"error": {"code": 7, "message": "etcdserver: permission denied"}},  # since etcd 3.6
    ],
)
def test_a_refusal_is_final(refusal: Any) -> None:
    _, error = ask(lambda *_: reply(refusal, "403 x"), lambda *_: granted())
    assert isinstance(error, EtcdRefusal) and (error.problem, error.code) == ("etcdserver: permission denied", 7)


def test_a_login_that_etcd_has_forgotten_is_renewed() -> None:
    logins = []

    def answer(path: str, body: Any) -> bytes:
        if body.get("its token") == "t1":  # even at the login
            return reply({"error": "etcdserver: invalid auth token", "code": 16}, "401 x")
        if path.endswith("authenticate"):
            logins.append(body)
            return reply({"header": {"cluster_id": "1"}, "token": f"t{len(logins)}"})
        return granted()

    assert ask(answer, user="app")[1] == 5
    assert logins == [{"name": "app", "password": "app"}] * 2


def test_members_of_two_clusters_are_never_mixed() -> None:
    async def main() -> None:
        async with serving(lambda *_: granted("1")) as one, serving(lambda *_: granted("2")) as other:
            client = EtcdClient(Etcd([one, other]), answer_s=ANSWER_S)
            await client.grant_lease(6)
            client._give_up(one, "planted")
            assert await client.grant_lease(6) == 5
            assert f"{other}: belongs to the etcd cluster 2, others to 1" in client.problem
            await client.close()

    asyncio.run(main())


def test_a_watch_ends_with_an_error_when_the_connection_does() -> None:
    async def main() -> None:
        created = {"result": {"header": {}, "created": True}}
        async with serving(lambda *_: reply(json.dumps(created).encode() + b"\n")) as endpoint:
            client = EtcdClient(Etcd([endpoint]), answer_s=ANSWER_S)
            with pytest.raises(WatchEnded, match="closed the connection"):
                async for _ in client.watch("x", 1):
                    pass
            await client.close()

    asyncio.run(main())


@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed: it makes the certificate")
def test_https_needs_a_certificate_that_is_trusted(tmp_path: Path) -> None:
    key, certificate = tmp_path / "key", tmp_path / "certificate"
    subject = ("-subj", "/CN=x", "-addext", "subjectAltName=IP:127.0.0.1")
    command = [
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-nodes",
        *subject,
        "-keyout",
        key,
        "-out",
        certificate,
    ]
    subprocess.run(command, check=True, capture_output=True)
    ours = SSLContext(PROTOCOL_TLS_SERVER)
    ours.load_cert_chain(certificate, key)

    async def main() -> None:
        async with serving(lambda *_: granted(), ours) as endpoint:
            trusting = EtcdClient(Etcd(endpoint, ssl=create_default_context(cafile=certificate)), answer_s=10.0)
            assert await trusting.grant_lease(6) == 5
            await trusting.close()
            careful = EtcdClient(Etcd(endpoint), answer_s=10.0)
            with pytest.raises(EtcdUnanswered, match="certificate"):
                await careful.grant_lease(6)
            await careful.close()

    asyncio.run(main())


def test_nobody_listens() -> None:
    async def main() -> None:
        async with serving(lambda *_: b"") as endpoint:
            pass
        client = EtcdClient(Etcd([endpoint]), answer_s=ANSWER_S)
        with pytest.raises(EtcdUnanswered, match=f"{endpoint}: Connect"):
            await client.transact([], [read("x")], [])
        assert client.lost_count == 0
        await client.close()

    asyncio.run(main())
