"""The compiled core; everything else about the package is in pyproject.toml.

``ZMQCLUSTER_BUILD=development`` compiles without optimisation: quick to build, slow to run. ``make develop`` does that.
"""

import gc
import os

from setuptools import Extension, setup

# Pids and refs, codec, hash ring, frames to and from sockets, leases of strong names, heartbeat thread, the callbacks
# of the test kit's event loop, the records of supervised children, names and entries of registries, heartbeats that
# change nothing, gossip of the simulated network, copies of saved states, and the core that uses the others.
MODULES = [
    *("ids", "codec", "hash_ring", "frame_io", "lease_table", "heartbeat", "callback_queue", "child_record"),
    *("record_table", "child_requests", "effects", "child_updates", "child_runs", "scoped_name", "replicated_entries"),
    *("heartbeat_monitor", "gossip_route", "frame_stream", "copy_rows"),
]
MODULES = ["_core"] + [f"native.{module}" for module in MODULES]  # the core first: it takes longest to compile

gc.disable()  # to search Cython's syntax trees for garbage takes a quarter of its time

# -O3 takes 1.7 times as long to compile, and saves less than 1 % of the instructions of a message.
OPTIMISATION = "-O0" if os.environ.get("ZMQCLUSTER_BUILD") == "development" else "-O2"

setup(
    ext_modules=[
        Extension(
            f"zmqcluster.{module}",
            [f"zmqcluster/{module.replace('.', '/')}.pyx"],
            depends=["setup.py"],  # for its flags; Cython finds the included files
            # -g0: debug information, which Python's own flags ask for, takes a third of the time to compile
            # -Wno-all: to look for warnings takes a sixth, and without optimisation a third; -w would only hide them
            # -fno-plt: calls into a shared libpython without a detour, 5 % of a message's time
            # --param: Cython's code for errors makes our inline functions look too long to gcc; 6 % of a message's time
            extra_compile_args=[
                *(OPTIMISATION, "-g0", "-Wno-all", "-Wno-sign-compare", "-fno-strict-aliasing", "-fno-plt"),
                *("--param=max-inline-insns-single=500", "--param=inline-unit-growth=100"),
            ],
            libraries=["dl", "pthread"],
        )
        for module in MODULES
    ]
)

gc.freeze()  # Python would search the trees at its end, too
