"""Health endpoint: the probes of Kubernetes, load balancers and systemd, and metrics for Prometheus, over HTTP.

    GET /live      200 unless the event loop has been blocked for ``hung_ms``: restart the program
    GET /startup   200 when the program has started: its supervision tree runs
    GET /ready     200 while it runs; 503 once a graceful shutdown has begun, so that no new requests arrive
    GET /metrics   the metrics of the node, and of the program in prometheus_client's default registry

A thread responds, so a long computation on the loop does not get the program killed. A node that is alone is ready: it
may be the first. Metrics need the extra ``zmqcluster[prometheus]``, which is loaded at the first scrape.
The address ``[::]:9180`` stands for all addresses of the host, IPv4 and IPv6, whichever it has.
"""

import asyncio
import selectors
import socket
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.addresses import parse_listen_address
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.phase import Phase, phase_of
from zmqcluster.runtime.node import Node
from zmqcluster.support.forks import close_on_fork
from zmqcluster.support.system.threads import Thread, ensure_stack_size

TURN_S = 0.25
REQUEST_S_MAX = 5.0
CONNECTIONS_MAX = 64  # each has a thread
TEXT = "text/plain; charset=utf-8"


def health_service(address: str) -> Callable[[], Coroutine[Any, Any, None]]:
    """Return a service of a node that answers probes at ``host:port``, see ``Node(services=...)``.

    Raises:
        ConfigError: the address cannot be used.
    """
    return partial(_serve, _HealthServer(address))


async def _serve(server: _HealthServer) -> None:
    here = node()
    server.start(here.timing.hung_ms / 1000, here)
    try:
        while True:
            server.turned_s, server.phase = time.monotonic(), phase_of(here.scheduler)
            await asyncio.sleep(TURN_S)
    finally:
        server.stop()


class _HealthServer(ThreadingHTTPServer):
    """Its attributes are written on the loop and read by the threads that answer."""

    daemon_threads = True
    request_queue_size = CONNECTIONS_MAX
    timeout = 0  # of ``handle_request``, which is called when a client waits

    def __init__(self, address: str) -> None:
        host, port = _split(address)
        if host == "::" and not socket.has_dualstack_ipv6():  # a kernel without IPv6
            host = "0.0.0.0"
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.phase: Phase = "starting"
        self.turned_s = time.monotonic()
        self._hung_s = 0.0
        self._node: Node | None = None
        self._connections: dict[socket.socket, None] = {}  # the oldest first
        self._connections_lock = threading.Lock()
        try:
            super().__init__((host, port), _Probe)
        except OSError as error:
            raise ConfigError(f"health={address!r}: {error.strerror or error}") from error

    def server_bind(self) -> None:
        """Bind ``[::]`` for IPv4 too. ``HTTPServer`` would also look up the host's name, and wait for a name server."""
        if self.address_family == socket.AF_INET6:
            self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        TCPServer.server_bind(self)
        self.server_port = self.socket.getsockname()[1]

    def start(self, hung_s: float, node: Node | None = None) -> None:
        self._hung_s, self._node = hung_s, node
        close_on_fork(self.socket)  # or a child that outlives the node would keep the port from its successor
        self._stop_reader, self._stop_writer = socket.socketpair()
        self._thread = Thread(target=self._accept, name="zmqcluster-health", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        with self._stop_reader, self._stop_writer:
            self._stop_writer.send(b"!")
            self._thread.join()
        self.server_close()

    def _accept(self) -> None:
        """Accept probes until ``stop``. Stopping ``serve_forever`` would block the event loop for half a second."""
        with selectors.PollSelector() as selector:
            selector.register(self.socket, selectors.EVENT_READ)
            selector.register(self._stop_reader, selectors.EVENT_READ)
            while all(key.fileobj is self.socket for key, _ in selector.select()):
                self.handle_request()

    def process_request(self, request: Any, client_address: Any) -> None:
        """At the limit, close the oldest connection. Refusing the new one would let idle clients fail the probes."""
        with self._connections_lock:
            if len(self._connections) >= CONNECTIONS_MAX:
                oldest = next(iter(self._connections))
                del self._connections[oldest]
                with suppress(OSError):  # its client has left
                    oldest.shutdown(socket.SHUT_RDWR)
            self._connections[request] = None
        ensure_stack_size()  # the base class starts a thread
        super().process_request(request, client_address)

    def shutdown_request(self, request: Any) -> None:
        with self._connections_lock:
            self._connections.pop(request, None)
        super().shutdown_request(request)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Print the error, unless the client has left: under load a probe may give up before its answer."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)

    def answer(self, path: str) -> tuple[int, str]:
        """Return the status and the text for a probe."""
        match path:
            case "/live":
                silent_s = time.monotonic() - self.turned_s
                if silent_s > self._hung_s:
                    return 503, f"the event loop has been blocked for {silent_s:.0f} s"
                return 200, "the event loop is running"
            case "/startup":
                return 503 if self.phase == "starting" else 200, self.phase
            case "/ready":
                return 200 if self.phase == "running" else 503, self.phase
            case _:
                return 404, "there are /live, /ready, /startup and /metrics"

    def metrics(self, accept: str) -> tuple[int, str, bytes]:
        """Return the status, the content type and the body for a scrape."""
        try:
            from zmqcluster.tools.monitoring.prometheus import exposition
        except ImportError:
            return 501, TEXT, b"metrics need prometheus-client: pip install 'zmqcluster[prometheus]'\n"
        assert self._node is not None, "the server listens only after its start"
        content_type, body = exposition(self._node, accept)
        return 200, content_type, body


def _split(address: str) -> tuple[str, int]:
    """Return host and port. Raises ConfigError."""
    try:
        host, port = parse_listen_address(address)
        if port is not None:
            return host, port
    except ConfigError:
        pass
    raise ConfigError(f"health={address!r} is not an address such as 0.0.0.0:9180")


class _Probe(BaseHTTPRequestHandler):
    timeout = REQUEST_S_MAX

    def do_GET(self) -> None:
        assert isinstance(self.server, _HealthServer)
        path = self.path.partition("?")[0]
        if path == "/metrics":
            self._send(*self.server.metrics(self.headers.get("Accept", "")))
        else:
            status, text = self.server.answer(path)
            self._send(status, TEXT, f"{text}\n".encode())

    def _send(self, status: int, content_type: str, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing: probes arrive every few seconds."""
