"""Stand-in for an API server of Kubernetes that fails in ways that a real one cannot be made to. TLS on loopback.

    test ── set_pods(...)  fail(429)  expire()  close_watches() ──> KubernetesApi <── list, watch ── nodes

It lists pods, and its watches report no change: they only end. Selectors, pages, tokens, rights and changes are tested
with a real control plane, in tests/kubernetes.
Source: https://kubernetes.io/docs/reference/using-api/api-concepts/
"""

from __future__ import annotations

import json
import shutil
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

SELECTOR = "app=shop"
REASONS = {410: "Expired", 429: "TooManyRequests", 500: "InternalError"}
CUT = -1  # a failure: the connection breaks in the middle of the answer

needs_openssl = pytest.mark.skipif(shutil.which("openssl") is None, reason="no openssl is installed")

Object = dict[str, Any]


class KubernetesApi:
    """The server. ``account`` is the folder that a pod would have mounted.

    Attributes:
        requests: path and query of each request so far.
        failure: the status of every answer, or CUT; None: requests succeed.
        is_buffered: each watch ends normally and at once, as behind a proxy that waits for the end of answers.
    """

    def __init__(self, folder: Path) -> None:
        self.account = folder / "serviceaccount"
        self.requests: list[str] = []
        self.failure: int | None = None
        self.is_buffered = False
        self._addresses: tuple[str, ...] = ()
        self._changed = threading.Condition()
        self._watches_open = 0
        self._ends: list[Object | None] = []  # each ends the watches that are open, and is their last event
        self.account.mkdir()
        (self.account / "namespace").write_text("prod\n")
        (self.account / "token").write_text("token\n")
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), _handler(self))
        self._server.daemon_threads = True
        self._server.socket = _with_tls(self._server.socket, folder, self.account / "ca.crt")
        self.url = f"https://127.0.0.1:{self._server.server_port}"
        self._thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.05})

    def __enter__(self) -> KubernetesApi:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.fail(500)
        self._server.shutdown()
        self._thread.join()
        self.close()

    def close(self) -> None:
        self._server.server_close()

    # --- for tests

    def set_pods(self, *addresses: str) -> None:
        """List a running pod at each address."""
        self._addresses = addresses

    def fail(self, status: int | None) -> None:
        """Answer every request with this status, or CUT; None: no longer. Watches end."""
        self.failure = status
        self.close_watches()

    def expire(self) -> None:
        """End each watch with a 410: the changes since its version are forgotten."""
        self._end_watches({"type": "ERROR", "object": status_object(410)})

    def close_watches(self) -> None:
        """Break the connection of each watch."""
        self._end_watches(None)

    def await_watch(self, within_s: float = 30.0) -> None:
        """Wait until a watch is open."""
        with self._changed:
            assert self._changed.wait_for(lambda: self._watches_open, within_s)

    def _end_watches(self, event: Object | None) -> None:
        with self._changed:
            self._ends.append(event)
            self._changed.notify_all()

    # --- for the handler of requests

    def pods(self) -> Object:
        items = [
            {
                "metadata": {"name": f"shop-{number}", "namespace": "prod"},
                "spec": {"containers": []},
                "status": {"phase": "Running", "podIP": address},
            }
            for number, address in enumerate(self._addresses)
        ]
        return {"apiVersion": "v1", "kind": "PodList", "metadata": {"resourceVersion": "1"}, "items": items}

    def watch(self) -> Iterator[Object]:
        """Wait for the end of the watch, and yield its last event, if it has one."""
        with self._changed:
            if self.failure is not None:  # since the request was accepted
                return
            count = len(self._ends)
            self._watches_open += 1
            self._changed.notify_all()
            self._changed.wait_for(lambda: len(self._ends) > count)
            self._watches_open -= 1
        if event := self._ends[count]:
            yield event


def status_object(code: int) -> Object:
    """Return what the server answers instead of what was asked for."""
    fields = {"status": "Failure", "code": code, "reason": REASONS[code], "message": f"the test says {REASONS[code]}"}
    return {"apiVersion": "v1", "kind": "Status", "metadata": {}, **fields}


def _with_tls(sock: socket.socket, folder: Path, authority: Path) -> ssl.SSLSocket:
    """Return the socket with a certificate of a new authority. Both have as few fields as those of old clusters."""
    key, certificate = folder / "server.key", folder / "server.crt"
    _certify("kubernetes", folder / "authority.key", authority, "-addext", "basicConstraints=critical,CA:TRUE")
    signed = ("-CA", authority, "-CAkey", folder / "authority.key")
    _certify("apiserver", key, certificate, *signed, "-addext", "subjectAltName=IP:127.0.0.1,DNS:localhost")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return context.wrap_socket(sock, server_side=True)


def _certify(name: str, key: Path, certificate: Path, *options: str | Path) -> None:
    algorithm = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")
    fields = ("-addext", "subjectKeyIdentifier=none", "-addext", "authorityKeyIdentifier=none")
    command = ["openssl", "req", "-x509", "-config", "/dev/null", "-subj", f"/CN={name}", *algorithm, *fields]
    subprocess.run([*command, *options, "-keyout", key, "-out", certificate], check=True, capture_output=True)


def _handler(api: KubernetesApi) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def log_message(self, *_: object) -> None:
            pass

        def do_GET(self) -> None:
            api.requests.append(self.path)
            failure = api.failure
            if failure is not None and failure != CUT:
                self.answer(failure, status_object(failure))
            elif "watch=true" in self.path:
                self.stream(iter(()) if api.is_buffered else api.watch())
            else:
                self.answer(200, api.pods(), is_cut=failure == CUT)

        def answer(self, status: int, content: Object, is_cut: bool = False) -> None:
            text = json.dumps(content).encode()
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text[: len(text) // 2] if is_cut else text)
            self.close_connection = is_cut

        def stream(self, changes: Iterator[Object]) -> None:
            """Send each change as a chunk. Then the connection breaks, before the last chunk."""
            self.close_connection = True
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Transfer-Encoding", "chunked")
            self.end_headers()
            with suppress(OSError):  # the client has gone
                for change in changes:
                    line = json.dumps(change).encode() + b"\n"
                    self.wfile.write(b"%x\r\n%s\r\n" % (len(line), line))
                if api.is_buffered:
                    self.wfile.write(b"0\r\n\r\n")

    return Handler
