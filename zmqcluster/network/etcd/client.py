"""Client for etcd v3, by the JSON gateway that each member serves on its client port.

    client = EtcdClient(Etcd(["http://10.0.0.1:2379", "http://10.0.0.2:2379"]), answer_s=1.0)
    lease = await client.grant_lease(6)
    done = await client.transact([is_absent("x")], [put("x", b"1", lease)], [read("x")])
    async for event in client.watch("x", done.revision + 1): ...

A request goes to the endpoint that answered last, and to the next one if that does not answer in time. A failed request
may therefore have been performed, and a request may be performed twice, the second time much later: ``lost_count``
counts these cases. The client needs a real asyncio Task, not a process.

Source: https://etcd.io/docs/v3.4/dev-guide/api_grpc_gateway
"""

import asyncio
import json
import socket
from base64 import b64decode
from collections.abc import AsyncGenerator, Callable
from ssl import SSLContext
from typing import Any, Protocol

import aiohttp
from aiohttp.abc import AbstractResolver

from zmqcluster.network.etcd.transactions import (
    EtcdRefusal,
    EtcdUnanswered,
    KeyValue,
    Step,
    TransactionResult,
    WatchEnded,
    WatchEvent,
    encode_bytes,
)
from zmqcluster.support.host_lookup import look_up

TRANSACTIONS_MAX = 16  # concurrent transactions; more would only queue in etcd until they time out
LINE_BYTES_MAX = 1 << 22  # longest line of a watch; etcd accepts values of up to 1.5 MB
BUSY = {4, 13, 14}  # deadline exceeded, internal, unavailable of gRPC: another member may do better
TOO_BUSY = "too many requests"  # matched by text: it shares its code with a full disk, which no retry helps
OLD_LOGIN = ("invalid auth token", "revision of auth store is old")
COMMON_NAME = "CommonName of client"  # the start of a gateway error that is not JSON


class EtcdAccess(Protocol):
    """What the client needs of an ``Etcd``."""

    endpoints: tuple[str, ...]
    user: str
    password: str
    ssl: SSLContext | None


class _Resolver(AbstractResolver):
    """aiohttp's own resolver waits for the threads of ``asyncio.to_thread``."""

    async def resolve(self, host: str, port: int = 0, family: int = socket.AF_UNSPEC) -> list[Any]:
        common = {"hostname": host, "port": port, "proto": 0, "flags": socket.AI_NUMERICHOST}
        return [
            {**common, "host": address, "family": socket.AF_INET6 if ":" in address else socket.AF_INET}
            for address in await look_up(host)
        ]

    async def close(self) -> None:
        """There is nothing to close."""


class EtcdClient:
    """Connections to the members of an etcd cluster.

    Methods raise EtcdUnanswered, and EtcdRefusal when etcd rejects the login, the permission or the request.

    Args:
        answer_s: the timeout of a transaction at one endpoint. Lease requests get half of it, because they are urgent.
    """

    def __init__(self, etcd: EtcdAccess, *, answer_s: float) -> None:
        self.cluster = ""  # its id, as soon as it has answered
        self.lost_count = 0  # requests that may have been performed, or may still be, but were not answered
        self._etcd = etcd
        self._endpoints = list(etcd.endpoints)  # first the one that answers
        self._problems = dict.fromkeys(etcd.endpoints, "has not answered yet")
        self._answer_s = answer_s
        self._token = ""
        self._login = asyncio.Lock()
        self._turns = asyncio.Semaphore(TRANSACTIONS_MAX)
        self._session: aiohttp.ClientSession | None = None

    @property
    def problem(self) -> str:
        """What is wrong with each endpoint, for an error message."""
        return "; ".join(f"{endpoint}: {problem}" for endpoint, problem in self._problems.items())

    async def close(self) -> None:
        """Close all connections. Requests in flight fail."""
        if self._session is not None:
            await self._session.close()

    # --- records

    async def transact(self, comparisons: list[Step], then: list[Step], otherwise: list[Step]) -> TransactionResult:
        """Perform ``then`` if all comparisons hold, else ``otherwise``; in one step, linearizable."""
        body = {"compare": comparisons, "success": then, "failure": otherwise}
        async with self._turns:
            return await self._request("kv/txn", body, self._answer_s, _transaction)

    # --- leases

    async def grant_lease(self, ttl_s: int) -> int:
        """Return a new lease: the records put with it are deleted ``ttl_s`` after its last renewal, or later."""
        body = {"TTL": str(ttl_s)}
        return await self._request("lease/grant", body, self._answer_s / 2, lambda answer: int(answer["ID"]))

    async def renew_lease(self, lease: int) -> bool:
        """Renew ``lease``; return False if it has ended."""
        body = {"ID": str(lease)}
        return await self._request("lease/keepalive", body, self._answer_s / 2, _has_time_left)

    async def revoke_lease(self, lease: int) -> None:
        """End ``lease``, and delete its records."""
        try:
            await self._request("lease/revoke", {"ID": str(lease)}, self._answer_s / 2, _revision)
        except EtcdRefusal as refusal:
            if not refusal.is_lease_unknown:
                raise

    # --- watches

    async def watch(self, key: str, revision: int) -> AsyncGenerator[WatchEvent]:
        """Iterate over the changes of ``key`` since ``revision``, which is included. Each watch takes a connection.

        A member that is cut off from the others says nothing: read the key now and then.

        Raises:
            WatchEnded: the connection has ended, or etcd has compacted ``revision``.
        """
        body = {"create_request": {"key": encode_bytes(key), "start_revision": str(revision)}}
        endpoint = self._endpoints[0]
        try:
            async with await self._post(endpoint, "watch", body, aiohttp.ClientTimeout()) as response:
                async for line in response.content:
                    answer = json.loads(line)
                    if "result" not in answer or answer["result"].get("canceled"):
                        raise WatchEnded(f"{endpoint} has ended it: {line.decode()[:200]}")
                    for event in answer["result"].get("events", ()):
                        yield WatchEvent(_record(event["kv"]), event.get("type") == "DELETE")
        except (aiohttp.ClientError, OSError, ValueError, KeyError, TypeError) as error:
            raise WatchEnded(f"{endpoint}: {_text(error)}") from error
        raise WatchEnded(f"{endpoint} has closed the connection")

    # --- requests

    async def _request[T](
        self, path: str, body: dict[str, Any], answer_s: float, read_answer: Callable[[dict[str, Any]], T]
    ) -> T:
        """Return what ``read_answer`` finds in the answer of the first endpoint that gives one."""
        for endpoint in tuple(self._endpoints):
            try:
                found = read_answer(await self._ask(endpoint, path, body, answer_s))
            except (aiohttp.ClientConnectorError, aiohttp.InvalidURL) as error:  # not even sent
                self._give_up(endpoint, _text(error))
            except TimeoutError:
                self.lost_count += 1
                self._give_up(endpoint, f"no answer within {answer_s:g} s")
            except (aiohttp.ClientError, OSError, ValueError, KeyError, TypeError) as error:
                self.lost_count += 1
                self._give_up(endpoint, _text(error) + ("" if self.cluster else _likely_cause(endpoint, error)))
            except asyncio.CancelledError:
                self.lost_count += 1
                raise
            else:
                self._problems[endpoint] = "answers, but this took too long"
                return found
        raise EtcdUnanswered(self.problem)

    def _give_up(self, endpoint: str, problem: str) -> None:
        """Note what is wrong with ``endpoint``, and ask the next one first from now on."""
        self._problems[endpoint] = problem
        if self._endpoints[0] == endpoint:
            self._endpoints.append(self._endpoints.pop(0))

    async def _ask(self, endpoint: str, path: str, body: dict[str, Any], answer_s: float) -> dict[str, Any]:
        """Return what ``endpoint`` answers, after another login if the last one is forgotten."""
        limit = aiohttp.ClientTimeout(total=answer_s)
        if self._etcd.user and not self._token:
            await self._log_in(endpoint, limit, "")
        token = self._token
        try:
            return await self._answer(endpoint, path, body, limit)
        except EtcdRefusal as refusal:
            if not token or not any(text in refusal.problem for text in OLD_LOGIN):
                raise
        try:
            await self._log_in(endpoint, limit, token)
            return await self._answer(endpoint, path, body, limit)
        except EtcdRefusal as refusal:
            if not any(text in refusal.problem for text in OLD_LOGIN):
                raise
            raise ValueError(refusal.problem) from None  # a member that has just started forgets the new login too

    async def _log_in(self, endpoint: str, limit: aiohttp.ClientTimeout, old_token: str) -> None:
        """Replace ``old_token``, unless another request has done so meanwhile."""
        async with self._login:
            if self._token in ("", old_token):
                self._token = ""  # etcd refuses even a login that comes with a token it has forgotten
                login = {"name": self._etcd.user, "password": self._etcd.password}
                self._token = (await self._answer(endpoint, "auth/authenticate", login, limit))["token"]

    async def _answer(
        self, endpoint: str, path: str, body: dict[str, Any], limit: aiohttp.ClientTimeout
    ) -> dict[str, Any]:
        async with await self._post(endpoint, path, body, limit) as response:
            text = await response.text()
        if text.startswith(COMMON_NAME):
            raise ValueError(
                "refuses the client certificate, because it has a Common Name and logins are enabled: "
                "use a certificate without one, and log in with user= and password="
            )
        try:
            answer: dict[str, Any] = json.loads(text)
            error = _error_in(answer)
            cluster = "" if error else answer.get("result", answer)["header"]["cluster_id"]
        except (ValueError, KeyError, TypeError, AttributeError):
            raise ValueError(f"does not answer like etcd v3: status {response.status}, {text[:80]!r}") from None
        if error is None:
            self._check_cluster(cluster)
            return answer
        problem, code = error
        if code in BUSY or TOO_BUSY in problem:
            raise ValueError(problem)
        raise EtcdRefusal(endpoint, problem, code)

    def _check_cluster(self, cluster: str) -> None:
        """Raise ValueError if the endpoints belong to several clusters: each would have records of its own."""
        self.cluster = self.cluster or cluster
        if cluster != self.cluster:
            raise ValueError(f"belongs to the etcd cluster {cluster}, others to {self.cluster}")

    async def _post(
        self, endpoint: str, path: str, body: dict[str, Any], limit: aiohttp.ClientTimeout
    ) -> aiohttp.ClientResponse:
        if self._session is None:
            # Never ssl=True: before 3.9.2 aiohttp takes it for "do not verify".
            tls: dict[str, Any] = {} if self._etcd.ssl is None else {"ssl": self._etcd.ssl}
            connector = aiohttp.TCPConnector(limit=0, resolver=_Resolver(), **tls)
            self._session = aiohttp.ClientSession(connector=connector, read_bufsize=LINE_BYTES_MAX)
        headers = {"Authorization": self._token} if self._token else {}
        url = f"{endpoint}/v3/{path}"
        return await self._session.post(url, json=body, headers=headers, timeout=limit, allow_redirects=False)


def _error_in(answer: dict[str, Any]) -> tuple[str, int] | None:
    """Return the text and the code of an error, whose format depends on the gateway's release and on the request.

    {"error": text, "code": 5}   {"code": 5, "message": text}   {"error": {"grpc_code": 5, "message": text}}
    """
    error = answer.get("error", answer)
    if isinstance(error, str):
        return error, answer["code"]
    return (error["message"], error.get("code") or error["grpc_code"]) if "message" in error else None


def _transaction(answer: dict[str, Any]) -> TransactionResult:
    ranges = [each["response_range"] for each in answer.get("responses", ()) if "response_range" in each]
    records = tuple(_record(found) for each in ranges for found in each.get("kvs", ()))
    return TransactionResult(bool(answer.get("succeeded")), _revision(answer), records)


def _has_time_left(answer: dict[str, Any]) -> bool:
    return int(answer["result"].get("TTL", 0)) > 0


def _record(found: dict[str, Any]) -> KeyValue:
    revisions = [int(found.get(name, 0)) for name in ("create_revision", "mod_revision", "lease")]
    return KeyValue(b64decode(found["key"]).decode(), b64decode(found.get("value", "")), *revisions)


def _revision(answer: dict[str, Any]) -> int:
    return int(answer["header"]["revision"])


def _text(error: BaseException) -> str:
    """Return what went wrong, without the long form that aiohttp gives to connection errors."""
    if isinstance(error, aiohttp.ClientConnectorCertificateError):  # in most releases of aiohttp it has no os_error
        return str(error.certificate_error)
    if isinstance(error, aiohttp.ClientConnectorError):
        return str(error.os_error.strerror or error.os_error)
    if isinstance(error, KeyError):
        return f"its answer lacks {error}"
    return str(error) or type(error).__name__


def _likely_cause(endpoint: str, error: BaseException) -> str:
    """Return a hint for an etcd that has never answered and closes the connection, with a TLS alert or without."""
    if not isinstance(error, aiohttp.ClientConnectionError):
        return ""
    if endpoint.startswith("https"):
        return " (does etcd require a client certificate, and trust the one in ssl=?)"
    return " (does etcd expect https?)"
