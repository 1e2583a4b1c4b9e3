"""Certificates and permissions of a real etcd: each problem is named, and overcome when it has passed."""

import asyncio
import gc
import json
import shutil
import ssl
import subprocess
import time
from base64 import b64encode
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.error import URLError
from urllib.request import Request

import pytest

from tests.support.discovery.etcd_cluster import STARTED_WITHIN_S, needs_etcd
from tests.support.http_body import http_body
from tests.support.node_process import free_port
from zmqcluster.network.discovery import etcd as discovery
from zmqcluster.network.etcd.client import EtcdClient
from zmqcluster.network.etcd.settings import Etcd
from zmqcluster.network.etcd.transactions import EtcdRefusal, EtcdUnanswered

pytestmark = [
    pytest.mark.cluster,
    needs_etcd,
    pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed: it makes the certificates"),
]
if tuple(map(int, version("aiohttp").split(".")[:2])) < (3, 12):  # its close does not wait for the end of TLS
    pytestmark.append(pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning"))

ANSWER_S = 30.0
HOST: Any = SimpleNamespace(name="shop@127.0.0.1:7100", incarnation=1, endpoints=["tcp://127.0.0.1:7100"])


@pytest.fixture(autouse=True)
def collected() -> Iterator[None]:
    """Let an unclosed connection warn in its own test, and not in a later one."""
    yield
    gc.collect()


class SecuredEtcd:
    """One server with logins and client certificates. Its certificate is for 127.0.0.1, not for localhost."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.url = f"https://127.0.0.1:{free_port()}"
        self.token = ""
        self._certify("authority", "/O=authority", "basicConstraints=critical,CA:TRUE", "keyUsage=keyCertSign")
        self._certify("stranger", "/O=stranger")
        for name, subject in (("etcd", "/O=etcd"), ("client", "/O=client"), ("named", "/CN=app")):
            self._certify(name, subject, "subjectAltName=IP:127.0.0.1", "authorityKeyIdentifier=keyid", signed=True)

    def _certify(self, name: str, subject: str, *extensions: str, signed: bool = False) -> None:
        command = "openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
        command += f" -subj {subject} -keyout {name}.key -out {name}.crt"
        command += "".join(f" -addext {each}" for each in ("subjectKeyIdentifier=hash", *extensions))
        command += " -CA authority.crt -CAkey authority.key" if signed else ""
        subprocess.run(command.split(), cwd=self.folder, check=True, capture_output=True)

    def context(self, client: str = "client") -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.folder / "authority.crt")
        if client:
            context.load_cert_chain(self.folder / f"{client}.crt", self.folder / f"{client}.key")
        return context

    def ask(self, path: str, **body: Any) -> Any:
        """Ask as the administrator."""
        headers = {"Authorization": self.token} if self.token else {}
        request = Request(f"{self.url}/v3/{path}", json.dumps(body).encode(), headers)
        return json.loads(http_body(request, context=self.context()))

    def add_user(self, name: str) -> None:
        self.ask("auth/user/add", name=name, password="secret")
        self.ask("auth/role/add", name=name)
        self.ask("auth/user/grant", user=name, role=name)


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredEtcd]:
    server = SecuredEtcd(tmp_path_factory.mktemp("etcd"))
    command = f"etcd --data-dir=data --listen-client-urls={server.url} --advertise-client-urls={server.url}"
    command += f" --listen-peer-urls=http://127.0.0.1:{free_port()} --bcrypt-cost=4"
    command += " --cert-file=etcd.crt --key-file=etcd.key --client-cert-auth --trusted-ca-file=authority.crt"
    log = server.folder / "log"
    with log.open("wb") as errors, subprocess.Popen(command.split(), cwd=server.folder, stderr=errors) as process:
        try:
            deadline_s = time.monotonic() + STARTED_WITHIN_S
            while True:
                try:
                    server.ask("maintenance/status")
                    break
                except URLError:
                    assert process.poll() is None and time.monotonic() < deadline_s, log.read_text()
                    time.sleep(0.05)
            server.add_user("root")
            server.ask("auth/enable")
            server.token = server.ask("auth/authenticate", name="root", password="secret")["token"]
            yield server
        finally:
            process.kill()


def grant_lease(endpoints: list[str], context: ssl.SSLContext | None) -> int:
    async def main() -> int:
        client = EtcdClient(Etcd(endpoints, user="root", password="secret", ssl=context), answer_s=ANSWER_S)
        try:
            return await client.grant_lease(5)
        finally:
            await client.close()

    return asyncio.run(main())


def encoded(text: str) -> str:
    return b64encode(text.encode()).decode()


def test_untrusted_certificate_of_etcd_is_refused_and_named(etcd: SecuredEtcd) -> None:
    with pytest.raises(EtcdUnanswered, match="CERTIFICATE_VERIFY_FAILED"):
        grant_lease([etcd.url], None)


def test_member_with_a_wrong_certificate_is_named_and_the_next_one_asked(etcd: SecuredEtcd) -> None:
    wrong = etcd.url.replace("127.0.0.1", "localhost")
    with pytest.raises(EtcdUnanswered, match="certificate is not valid for 'localhost'"):
        grant_lease([wrong], etcd.context())
    assert grant_lease([wrong, etcd.url], etcd.context()) > 0


@pytest.mark.parametrize("client", ["", "stranger"], ids=["none", "untrusted"])
def test_refused_client_certificate_is_named(etcd: SecuredEtcd, client: str) -> None:
    with pytest.raises(EtcdUnanswered, match="client certificate"):
        grant_lease([etcd.url], etcd.context(client))


def test_client_certificate_with_a_common_name_is_named(etcd: SecuredEtcd) -> None:
    with pytest.raises(EtcdUnanswered, match=r"has a Common Name.* without one.* user= and password="):
        grant_lease([etcd.url], etcd.context("named"))


def test_http_in_place_of_https_is_named(etcd: SecuredEtcd) -> None:
    with pytest.raises(EtcdUnanswered, match=r"(?i)https\b"):
        grant_lease([etcd.url.replace("https", "http")], None)


def test_node_announces_itself_whenever_its_entry_is_missing(
    etcd: SecuredEtcd, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a first put that was refused, and after its key was deleted; else it writes nothing."""
    monkeypatch.setattr(discovery, "ANSWER_S", ANSWER_S)
    monkeypatch.setattr(discovery, "LEASE_S", 600)
    keys = {"key": encoded("zmqcluster/"), "range_end": encoded("zmqcluster0")}
    etcd.add_user("app")
    etcd.ask("auth/role/grant", name="app", perm={"permType": "READ", **keys})

    async def main() -> None:
        topology = discovery.EtcdDiscovery(Etcd(etcd.url, user="app", password="secret", ssl=etcd.context()))
        await topology.announce(HOST)
        try:
            with pytest.raises(EtcdRefusal, match="permission denied"):
                await topology.find()
            etcd.ask("auth/role/grant", name="app", perm={"permType": "READWRITE", **keys})
            etcd.token = etcd.ask("auth/authenticate", name="root", password="secret")["token"]
            assert [str(address.node) for address in await topology.find()] == [HOST.name]
            etcd.ask("kv/deleterange", **keys)
            assert [str(address.node) for address in await topology.find()] == [HOST.name]
            written = etcd.ask("kv/range", **keys)["kvs"]
            await topology.find()
            assert etcd.ask("kv/range", **keys)["kvs"] == written
        finally:
            await topology.withdraw()

    asyncio.run(main())
