"""Baseline beam_tls: starts the two nodes of beam/genserver_bench.erl, with a certificate that is made for this run."""

from __future__ import annotations

import os
import secrets
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks.harness import beam
from benchmarks.harness.peer import free_ports
from benchmarks.messages.loads import START_S_MAX

# Both choices were the fastest: TLS 1.2 rather than 1.3, and half of the cores for each node rather than all.
SUITE = "#{key_exchange => ecdhe_ecdsa, cipher => aes_128_gcm, mac => aead, prf => sha256}"
TLS = f"{{versions, ['tlsv1.2']}}, {{ciphers, [{SUITE}]}}"
SCHEDULERS = ("+S", str(max(1, (os.cpu_count() or 1) // 2)))


def write_tls_options(folder: Path) -> Path:
    """Make a key and a certificate in ``folder``; return the file with the options of both nodes."""
    key = folder / "key.pem"
    certificate = folder / "certificate.pem"
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    subprocess.run([*request, "-subj", "/CN=benchmark", "-keyout", key, "-out", certificate], check=True)
    server = f'{{server, [{{certfile, "{certificate}"}}, {{keyfile, "{key}"}}, {TLS}]}}'
    client = f"{{client, [{{verify, verify_none}}, {TLS}]}}"  # only the handshake would verify, and it is not timed
    options = folder / "tls.conf"
    options.write_text(f"[{server}, {client}].\n")
    return options


def run_pair(folder: Path) -> int:
    """Run both nodes until the input ends."""
    beam.prepare(folder, START_S_MAX)
    port = str(free_ports(1)[0])
    tls = ["-proto_dist", "inet_tls", "-ssl_dist_optfile", str(write_tls_options(folder))]
    no_epmd = ["-setcookie", secrets.token_hex(8), "-start_epmd", "false", "-erl_epmd_port", port]
    erl = ["erl", *SCHEDULERS, *tls, *no_epmd, *beam.NO_TICKS, "-pa", str(folder)]
    peer = f"bench_peer_{port}@127.0.0.1"
    with beam.running_node([*erl, "-name", peer, *beam.INTERFACE, "{127,0,0,1}", "-s", "link_bench", "peer"]):
        measuring = [*erl, "-noshell", "-name", f"bench_{port}@127.0.0.1", "-dist_listen", "false"]
        return subprocess.call(
            [*measuring, "-s", "genserver_bench", "main"], env={**beam.ENVIRONMENT, "BENCH_PEERS": peer}
        )


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        sys.exit(run_pair(Path(temporary)))
