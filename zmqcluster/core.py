"""The compiled core, and the only module through which the package imports it.

If the extension is missing, the ImportError says how to build it. The types are in ``_core.pyi``.
"""

try:
    from zmqcluster import _core as _core
except ImportError as error:
    raise ImportError(
        "zmqcluster's compiled core is missing or was built for another Python: "
        "build it with `pip install .` or, in a checkout, `python setup.py build_ext --inplace` "
        f"(needs a C compiler and Cython). The import failed with: {error}"
    ) from error

from zmqcluster._core import *  # noqa: F403
from zmqcluster.native.codec import decode as decode
from zmqcluster.native.codec import encode as encode
from zmqcluster.native.codec import encode_noted as encode_noted
from zmqcluster.native.codec import message as message
from zmqcluster.native.codec import register_message as register_message
from zmqcluster.native.codec import register_str as register_str
from zmqcluster.native.hash_ring import HashRing as HashRing
from zmqcluster.native.hash_ring import hash64 as hash64
from zmqcluster.native.message_types import register_signal

# For Exit and Down messages that a process forwards. Exit signals themselves are envelopes, see peer_connection.pxi.
register_signal(_core.Exit, "signal.Exit")
register_signal(_core.Down, "signal.Down")
