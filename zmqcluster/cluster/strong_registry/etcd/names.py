"""Strong names as records of etcd, which people and other programs can read.

    <prefix><scope>/name/scheduler   {"node": "a@h:7100", "incarnation": 1, "process": 7, "claim": ..., "lease": ...}
    <prefix><scope>/lock/report      the same
    <prefix><scope>/name-hex/9201a1  the names that are not strings

The fencing token is the revision that created the record.
"""

import json
from urllib.parse import quote

from zmqcluster.cluster.strong_registry.protocol.lease_messages import ClaimId, NameRequest
from zmqcluster.cluster.strong_registry.protocol.lock_names import is_lock, user_key
from zmqcluster.ids import Pid
from zmqcluster.network.etcd.transactions import EtcdRefusal, KeyValue
from zmqcluster.network.protocol.replication.keys import Key, key_bytes

Holder = tuple[ClaimId, Pid, int]  # with the fencing token


def scope_prefix(prefix: str, scope: str) -> str:
    """Return what all keys of the registry ``scope`` begin with, and those of no other one."""
    return f"{prefix}{quote(scope, safe='')}/"


def etcd_key(prefix: str, name: Key) -> str:
    """Return the key of a name or a lock."""
    kind, key = "lock" if is_lock(name) else "name", user_key(name)
    return f"{prefix}{kind}/{key}" if isinstance(key, str) else f"{prefix}{kind}-hex/{key_bytes(key).hex()}"


def holder_value(request: NameRequest, lease: int) -> bytes:
    """Return the value that says who has the name. No other claim has the same, because each lease has its own id."""
    pid = request.pid
    process = {"node": pid.node, "incarnation": pid.incarnation, "process": pid.id}
    return json.dumps(process | {"claim": request.claim, "lease": lease}).encode()


def holder_of(record: KeyValue) -> Holder:
    """Return who has the name. Raises EtcdRefusal: another program has put the record."""
    try:
        value = json.loads(record.value)
        at_ms, node, count = value["claim"]
        return (at_ms, node, count), Pid(value["node"], value["incarnation"], value["process"]), record.created
    except (ValueError, KeyError, TypeError):
        problem = f"its value {record.value[:80]!r} is not a holder. Delete it, or give Etcd another prefix="
        raise EtcdRefusal(f"the key {record.key!r}", problem, 0) from None
