"""A real name server, dnsmasq, on a free port of loopback. A test changes its records."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType

import pytest
from dns.asyncresolver import Resolver

from tests.support.node_process import free_port

PROGRAM = shutil.which("dnsmasq") or shutil.which("dnsmasq", path="/usr/sbin")

needs_dnsmasq = pytest.mark.skipif(PROGRAM is None, reason="no dnsmasq is installed: apt-get install dnsmasq-base")


class NameServer:
    """Answers for the names in ``hosts`` with A and AAAA records, and for those in ``targets`` with SRV records."""

    def __init__(
        self, folder: Path, hosts: Mapping[str, Sequence[str]], targets: Mapping[str, Sequence[str]] | None = None
    ) -> None:
        self.port = free_port()
        self._hosts = folder / "hosts"
        self._write(hosts)
        self._start(targets or {})

    def set_records(
        self, hosts: Mapping[str, Sequence[str]], targets: Mapping[str, Sequence[str]] | None = None
    ) -> None:
        """Replace all records."""
        self.kill()
        self._write(hosts)
        self._start(targets or {})

    def _write(self, hosts: Mapping[str, Sequence[str]]) -> None:
        self._hosts.write_text("".join(f"{address} {name}\n" for name, all_ in hosts.items() for address in all_))

    def _start(self, targets: Mapping[str, Sequence[str]]) -> None:
        records = [f"--srv-host={name},{target},7100" for name, all_ in targets.items() for target in all_]
        command = [
            str(PROGRAM), "--keep-in-foreground", "--conf-file=/dev/null", "--user=root", "--no-resolv", "--no-hosts",
            "--listen-address=127.0.0.1", "--bind-interfaces", f"--port={self.port}", f"--addn-hosts={self._hosts}",
            "--local=/test/", *records,
        ]  # fmt: skip
        self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def __enter__(self) -> NameServer:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill()


def resolver_at(port: int) -> Resolver:
    """Return a resolver that asks the server on ``port``."""
    resolver = Resolver(configure=False)
    resolver.nameservers, resolver.port = ["127.0.0.1"], port
    return resolver
