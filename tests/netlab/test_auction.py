"""examples/auction with a node on each of the hosts a, b and c, and PostgreSQL and the web server on d."""

import os
import sys
from contextlib import ExitStack, closing

import httpx
import pytest

from tests.support.cookie import COOKIE
from tests.support.logged_program import Program
from tests.support.netlab import Lab
from tests.support.netlab.namespaces import inside
from tests.support.postgres_server import Server
from tests.support.web.auction import WITHIN_S, bidding, copy_example


@pytest.mark.timeout(600)
def test_each_sale_is_settled_once_through_kills_a_deploy_and_partitions(tmp_path) -> None:
    folder = copy_example(tmp_path)
    with Lab(4) as lab, closing(Server()) as server, ExitStack() as programs:
        (server.folder / "data" / "pg_hba.conf").write_text("local all all trust\nhost all all samenet trust\n")
        with inside(lab["d"].namespace):
            server.start(f"-c listen_addresses={lab['d'].address} -c fsync=off")
        names = [lab[host].node_name for host in "abc"]
        store = f"postgresql://test@{lab['d'].address}/postgres"
        settings = f'cluster = "auction"\nstore = "{store}"\n[topologies.lab]\ntype = "Static"\nnames = {names}\n'
        (folder / "zmqcluster.toml").write_text(settings, encoding="utf-8")
        environment = {"PATH": os.environ["PATH"], "ZMQCLUSTER_RUN_DIR": str(lab.run_dir), "HAMMER_S": "0.2"}
        environment["ZMQCLUSTER_COOKIE"] = COOKIE
        started = []

        def start(host, *arguments, ready):
            command = [*lab[host].prefix, sys.executable, "-m", *arguments]
            started.append(program := Program(command, folder, environment, tmp_path / f"{len(started)}{host}.log"))
            programs.callback(program.kill)
            program.expect(ready)
            return program

        def start_node(host):
            name = lab[host].node_name
            return start(host, "zmqcluster", "node", name, "--app", "auction:AuctionHouse", ready="listens at")

        nodes = {host: start_node(host) for host in "abc"}
        socket = str(server.folder / "web.socket")
        start("d", "uvicorn", "web:app", "--no-access-log", "--uds", socket, ready="Uvicorn running")
        transport = httpx.HTTPTransport(uds=socket)
        with httpx.Client(transport=transport, base_url="http://web", timeout=WITHIN_S) as client:
            with bidding(client) as bidders:
                bidders.wait_for_sales()
                for host in "abc":
                    nodes[host].kill()
                    bidders.wait_for_sales()
                    nodes[host] = start_node(host)
                    nodes[host].expect("(?s)(is up.*){3}")
                for host in "abc":
                    assert nodes[host].stop() == 0
                    nodes[host] = start_node(host)
                    nodes[host].expect("(?s)(is up.*){3}")
                bidders.wait_for_sales()
                for host, others in (("a", "bc"), ("b", "acd")):  # with the database on both sides, then on one
                    nodes["c"].skip_output()
                    lab.cut(host, others)
                    nodes["c"].expect(f"{lab[host].node_name}.* is down")
                    bidders.wait_for_sales()
                    lab.heal()
                    bidders.wait_for_sales()
            bidders.check_ledger(server.url)
