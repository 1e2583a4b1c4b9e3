"""``Kubernetes``: a topology that finds pods through the API server. Needs the extra ``zmqcluster[kubernetes]``.

    find() ──> list the pods ──> watch for changes ──> one came or went: wait() returns ──> find() ──> ...
    EndpointSlice or Pod ──LOOKUPS──> PodAddress ──HOSTS──> 10.1.2.3  or  shop-0.shop-nodes.prod.svc.cluster.local

Rules:
- Terminating pods are left out, because they would be connected to again while they leave.
- When a watch ends, for whatever reason, the next ``find`` lists again, and misses nothing.
- Where watching fails, as without the right to it, this is polling every ``interval_s``.
- Each list and watch rereads the token and the certificates, because Kubernetes rotates them.

Source: libcluster's Kubernetes strategy. It polls, finds terminating pods too, and disconnects all nodes after a 403.
"""

import asyncio
import logging
import os
import ssl
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from contextlib import aclosing, asynccontextmanager, suppress
from contextvars import ContextVar
from copy import copy
from dataclasses import dataclass
from importlib import import_module
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Literal, Unpack

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.discovery import Discovery, DiscoveryOptions, Host
from zmqcluster.network.discovery.dns import domain_of_cluster
from zmqcluster.network.transport.addresses import without_second_names
from zmqcluster.support.host_lookup import look_up

log = logging.getLogger("zmqcluster.discovery")

SERVICE_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
PAGE_COUNT_MAX = 500  # objects in one answer, as kubectl does
LIST_S_MAX = 15.0  # with all pages
WATCH_S_MAX = 60.0  # then list again: the connection may have died unnoticed
WATCH_S_MIN = 1.0  # a watch that ends sooner has failed

# What the first request would import, on the event loop.
LAZY_MODULES = (
    *("httpcore2", "httpcore2._backends.anyio"),
    *("anyio._backends._asyncio", "anyio.streams.tls", "encodings.idna"),
)


_is_own_request = ContextVar("is_own_request", default=False)


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """Filter for httpx, which logs each request at INFO: ours are for debugging, those of the program remain."""
    return not _is_own_request.get() or record.levelno > logging.INFO or log.isEnabledFor(logging.DEBUG)


class _Transport:
    """Transport of httpx that resolves the server's name itself: httpx waits for the threads of ``asyncio.to_thread``.

    A watch gets only one request: when it ends, lightkube begins another one, without a pause or an end.
    """

    def __init__(self, httpx: Any, trusted: ssl.SSLContext, is_for_watch: bool) -> None:
        self._httpx = httpx
        self._transport = httpx.AsyncHTTPTransport(verify=trusted)
        self._is_for_watch = is_for_watch
        self._is_used = False

    async def handle_async_request(self, request: Any) -> Any:
        if self._is_used and self._is_for_watch:
            raise EOFError("the server has ended the watch")
        self._is_used = True
        *first, last = await look_up(request.url.host)
        for address in first:
            with suppress(self._httpx.ConnectError, self._httpx.ConnectTimeout):
                return await self._send(request, address)
        return await self._send(request, last)

    async def _send(self, request: Any, address: str) -> Any:
        """Send ``request`` to ``address``. The certificate and the header ``Host`` still have the server's name."""
        direct = copy(request)
        direct.url = request.url.copy_with(host=address)
        direct.stream, direct.extensions = request.stream, {**request.extensions, "sni_hostname": request.url.host}
        return await self._transport.handle_async_request(direct)

    async def aclose(self) -> None:
        await self._transport.aclose()


class Kubernetes(Discovery):
    """Discovers pods through the Kubernetes API, by a label selector. The nodes have names such as ``shop@10.1.2.3``.
    Terminating pods are left out.

    Args:
        selector: A label selector, as for ``kubectl get -l``. Depending on ``lookup``, it selects pods or endpoint
            slices. An endpoint slice has the labels of its service, and ``kubernetes.io/service-name``.
        node_basename: The part of the nodes' names before the ``@``.
        lookup: ``"endpoints"``, the default, finds the pods that are ready, or all pods of a service with
            ``publishNotReadyAddresses``. ``"pods"`` finds all pods that have an address.
        naming: What follows the ``@`` in the nodes' names. ``"ip"``, the default, is the pod's address. ``"dns"`` is a
            name such as ``10-1-2-3.prod.pod.cluster.local``. ``"hostname"`` is a name such as
            ``shop-0.shop-nodes.prod.svc.cluster.local``, for the pods of a StatefulSet.
        port: The port in the nodes' names. The default, None, is for names without a port.
        namespace: The namespace of the pods. Defaults to this pod's namespace.
        cluster_domain: The DNS domain of the Kubernetes cluster. Defaults to the environment variable
            ``CLUSTER_DOMAIN``, or else ``cluster.local``.
        server: The https URL of the API server. Defaults to the server of the cluster in which this pod runs.
        service_account: The folder with the files ``token``, ``ca.crt`` and ``namespace``. Defaults to the folder that
            Kubernetes mounts.
        **options: The options of ``Discovery``, such as ``interval_s`` and ``prune_after``.
    Raises:
        ConfigError: An argument is invalid.

    Source: libcluster's Kubernetes strategy.
    """

    def __init__(
        self,
        selector: str,
        node_basename: str,
        *,
        lookup: Literal["endpoints", "pods"] = "endpoints",
        naming: Literal["ip", "dns", "hostname"] = "ip",
        port: int | None = None,
        namespace: str | None = None,
        cluster_domain: str | None = None,
        server: str | None = None,
        service_account: str | Path = SERVICE_ACCOUNT,
        **options: Unpack[DiscoveryOptions],
    ) -> None:
        super().__init__(**options)
        if not selector or not isinstance(selector, str):
            raise ConfigError(f"selector is text such as 'app.kubernetes.io/name=shop', not {selector!r}")
        for option, value, known in (("lookup", lookup, LOOKUPS), ("naming", naming, HOSTS)):
            if value not in known:
                raise ConfigError(f"{option} is one of {', '.join(known)}, not {value!r}")
        if server is not None and not server.startswith("https://"):
            raise ConfigError(f"server is a URL that begins with https://, not {server!r}")
        self.selector, self._namespace, self._server = selector, namespace, server
        self._basename, self._port = node_basename, "" if port is None else f":{port}"
        self._host, self._domain = HOSTS[naming], domain_of_cluster(cluster_domain)
        self._account = Path(service_account)
        self._node_name("localhost")  # raises here, not in ``find``
        module, kind, self._pods_in = LOOKUPS[lookup]
        try:
            self._lightkube: Any = import_module("lightkube")
            self._httpx: Any = import_module("httpx2")  # lightkube's
            for lazy in LAZY_MODULES:
                import_module(lazy)
            self._kind = getattr(import_module(module), kind)
        except ImportError as error:
            raise ConfigError("Kubernetes needs lightkube: pip install 'zmqcluster[kubernetes]'") from error
        logging.getLogger("httpx2").addFilter(_is_worth_logging)
        self._found: dict[str, dict[str, str]] = {}  # by object of the API, the nodes in it, with their addresses
        self._own_name = ""
        self._news = asyncio.Event()
        self._watcher: asyncio.Task[None] | None = None

    async def announce(self, host: Host) -> None:
        self._own_name = host.name

    async def find(self) -> Collection[str]:
        """Return the nodes as they are now; without a watch, list them.

        Raises:
            OSError: the API server cannot be reached, refuses, or its answer is incomplete.
        """
        self._news.clear()
        if self._watcher is None or self._watcher.done():
            await self._list()
        found = {node: address for nodes in self._found.values() for node, address in nodes.items()}
        return without_second_names(found, self._own_name)

    async def wait(self) -> None:
        """Return when a pod was added or removed, or after about ``interval_s``."""
        await self.wait_for(self._news)

    async def withdraw(self) -> None:
        if self._watcher is not None:
            self._watcher.cancel()
            await asyncio.gather(self._watcher, return_exceptions=True)

    # --- the API server

    async def _list(self) -> None:
        """Replace what was found, and start a watch at that version."""
        try:
            async with asyncio.timeout(LIST_S_MAX), self._client() as client:
                objects = client.list(self._kind, labels=self._labels(), chunk_size=PAGE_COUNT_MAX)
                self._found = {each.metadata.name: self._nodes(each) async for each in objects}
        except FileNotFoundError as error:
            advice = "does the pod have automountServiceAccountToken: false?"
            raise OSError(f"{self._account} lacks ca.crt or namespace: {advice}") from error
        except Exception as error:  # of the network, TLS, the server, or the format of its answer
            raise OSError(f"{self._server or _server_of_pod()}: {str(error) or type(error).__name__}") from error
        self._watcher = asyncio.get_running_loop().create_task(self._watch(objects.resourceVersion))

    async def _watch(self, version: str) -> None:
        """Keep what was found up to date, until the watch ends."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        try:
            async with asyncio.timeout(WATCH_S_MAX), self._client(is_for_watch=True) as client:
                changes = client.watch(self._kind, labels=self._labels(), resource_version=version)
                async with aclosing(changes):
                    async for change, changed in changes:
                        self._on_change(change, changed)
        except Exception as error:
            if loop.time() - began_s > WATCH_S_MIN:
                self._news.set()  # the version is too old, the connection lost, or the time over: list again
            elif self._warnings.allows(str(error), int(loop.time() * 1000)):
                log.info("%s cannot watch, and lists every %s s instead: %s", self.label, self.interval_s, error)

    def _on_change(self, change: str, changed: Any) -> None:
        name = changed.metadata.name
        before = self._found.get(name, {})
        if change == "DELETED":
            self._found.pop(name, None)
        elif change in ("ADDED", "MODIFIED"):
            self._found[name] = self._nodes(changed)
        if self._found.get(name, {}) != before:
            self._news.set()

    @asynccontextmanager
    async def _client(self, is_for_watch: bool = False) -> AsyncIterator[Any]:
        """Yield a client with the token and the certificates that are mounted now."""
        namespace = self._namespace or (self._account / "namespace").read_text().strip()
        server, authority = self._server or _server_of_pod(), str(self._account / "ca.crt")
        trusted = ssl.create_default_context(cafile=authority)
        # Python's default refuses the certificates of older clusters, which lack fields. kubectl does not.
        trusted.verify_flags &= ~ssl.VERIFY_X509_STRICT
        config = {
            "current-context": "pod",
            "contexts": [{"name": "pod", "context": {"cluster": "pod", "user": "pod", "namespace": namespace}}],
            "clusters": [{"name": "pod", "cluster": {"server": server, "certificate-authority": authority}}],
            "users": [{"name": "pod", "user": {"tokenFile": str(self._account / "token")}}],
        }
        client = self._lightkube.AsyncClient(
            self._lightkube.KubeConfig.from_dict(config),
            trust_env=False,  # the server is in the same cluster, not behind a proxy
            transport=_Transport(self._httpx, trusted, is_for_watch),
        )
        before = _is_own_request.set(True)
        try:
            yield client
        finally:
            _is_own_request.reset(before)
            await client.close()

    def _labels(self) -> dict[str, None]:
        """Return the selector for lightkube, which passes a label without a value on as it is."""
        return {self.selector: None}

    # --- names

    def _nodes(self, found: Any) -> dict[str, str]:
        return {self._node_name(self._host(pod, self._domain)): pod.address for pod in self._pods_in(found)}

    def _node_name(self, host: str) -> str:
        return NodeName.parse(f"{self._basename}@{host}{self._port}")


def _server_of_pod() -> str:
    host, port = os.environ.get("KUBERNETES_SERVICE_HOST"), os.environ.get("KUBERNETES_SERVICE_PORT", "443")
    if not host:
        return "https://kubernetes.default.svc"
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"


# --- from the objects of the API to the hosts in node names


@dataclass(frozen=True, slots=True)
class PodAddress:
    """Where a pod can be reached. ``hostname`` and ``service`` are the parts of its name in DNS, if it has one."""

    address: str
    namespace: str
    name: str
    hostname: str | None
    service: str | None


def _pods_of_slice(found: Any) -> Iterator[PodAddress]:
    """Yield the pods of an EndpointSlice. With publishNotReadyAddresses a terminating pod is ready, too."""
    service = (found.metadata.labels or {}).get("kubernetes.io/service-name")
    for endpoint in found.endpoints or ():
        conditions, pod = endpoint.conditions, endpoint.targetRef
        if conditions is None or (conditions.ready is not False and not conditions.terminating):
            address = endpoint.addresses[0]
            name = pod.name if pod else address
            yield PodAddress(address, found.metadata.namespace, name, endpoint.hostname, service)


def _pod(found: Any) -> Iterator[PodAddress]:
    """Yield the pod, unless it ends, has ended, or has no address yet."""
    status, spec = found.status, found.spec
    is_over = found.metadata.deletionTimestamp or status.phase in ("Succeeded", "Failed")
    if status.podIP and not is_over:
        yield PodAddress(status.podIP, found.metadata.namespace, found.metadata.name, spec.hostname, spec.subdomain)


def _ip(pod: PodAddress, domain: str) -> str:
    return f"[{pod.address}]" if ip_address(pod.address).version == 6 else pod.address


def _dns(pod: PodAddress, domain: str) -> str:
    return f"{pod.address.replace('.', '-').replace(':', '-')}.{pod.namespace}.pod.{domain}"


def _hostname(pod: PodAddress, domain: str) -> str:
    if not pod.hostname or not pod.service:
        raise ConfigError(
            f"pod {pod.name} has no name in DNS: naming='hostname' needs a hostname and the service as subdomain in its"
            " spec, as a StatefulSet sets them; for a Deployment use naming='ip'"
        )
    return f"{pod.hostname}.{pod.service}.{pod.namespace}.svc.{domain}"


HOSTS: dict[str, Callable[[PodAddress, str], str]] = {"ip": _ip, "dns": _dns, "hostname": _hostname}
LOOKUPS: dict[str, tuple[str, str, Callable[[Any], Iterator[PodAddress]]]] = {
    "endpoints": ("lightkube.resources.discovery_v1", "EndpointSlice", _pods_of_slice),
    "pods": ("lightkube.resources.core_v1", "Pod", _pod),
}
