"""Baseline zenoh in a cut: two peers over plain TCP, with plain or advanced publishers and subscribers."""

from __future__ import annotations

import json
import threading

import zenoh
from zenoh import ext

from benchmarks.cuts.programs import PORT, TOPIC, Role, log_message, log_notice, own_role, paced_messages

ALIVE = "publisher/alive"
CACHED_COUNT = 300_000
HEARTBEAT_S = 0.5
CONFIGS: dict[str, dict[str, object]] = {
    "defaults": {},
    "blocking": {  # the session outlasts the cut, and the publisher waits for it
        "transport/link/tx/lease": 300_000,
        "transport/link/tx/queue/congestion_control/block/wait_before_close": 300_000_000,
    },
    "advanced": {  # a new session begins soon after the cut, and the cache has what was missed
        "transport/link/tx/lease": 2000,
        "transport/unicast/open_timeout": 500,
        "connect/retry": {"period_init_ms": 100, "period_max_ms": 100},
        # With the defaults of these two, some recoveries after a full queue lose samples.
        "transport/link/tx/queue/size/data": 16,
        "transport/link/tx/queue/congestion_control/drop/wait_before_drop": 500_000,
    },
}


def open_session(role: Role) -> zenoh.Session:
    endpoints = [f"tcp/{role.address}:{PORT}"]
    settings = {
        "scouting/multicast/enabled": False,
        "transport/shared_memory/enabled": False,
        "listen/endpoints": endpoints if role.job == "publish" else [],
        "connect/endpoints": endpoints if role.job == "subscribe" else [],
        **CONFIGS[role.settings],
    }
    config = zenoh.Config()
    for key, value in settings.items():
        config.insert_json5(key, json.dumps(value))
    return zenoh.open(config)


def declare_publisher(session: zenoh.Session, settings: str) -> zenoh.Publisher | ext.AdvancedPublisher:
    block = zenoh.CongestionControl.BLOCK
    if settings == "advanced":
        return ext.declare_advanced_publisher(
            session,
            TOPIC,
            cache=ext.CacheConfig(CACHED_COUNT, replies_config=ext.RepliesConfig(congestion_control=block)),
            sample_miss_detection=ext.MissDetectionConfig(heartbeat=HEARTBEAT_S),
            publisher_detection=True,
        )
    return session.declare_publisher(TOPIC, congestion_control=block if settings == "blocking" else None)


def publish(session: zenoh.Session, role: Role) -> None:
    with session.liveliness().declare_token(ALIVE), declare_publisher(session, role.settings) as publisher:
        for message in paced_messages(role.rate):
            publisher.put(message)


def log_sample(sample: zenoh.Sample) -> None:
    log_message(sample.payload.to_bytes())


def log_lost_publisher(token: zenoh.Sample) -> None:
    """A plain subscriber cannot see a loss, but it can see that the publisher's session has ended."""
    if token.kind == zenoh.SampleKind.DELETE:
        log_notice()


def subscribe(session: zenoh.Session, role: Role) -> None:
    if role.settings == "advanced":
        recovery = ext.RecoveryConfig(heartbeat=True)
        subscriber = ext.declare_advanced_subscriber(session, TOPIC, log_sample, recovery=recovery)
        subscriber.sample_miss_listener(lambda miss: log_notice(miss.nb))
    else:
        session.declare_subscriber(TOPIC, log_sample)
        session.liveliness().declare_subscriber(ALIVE, log_lost_publisher, history=True)
    threading.Event().wait()


if __name__ == "__main__":
    own = own_role()
    {"publish": publish, "subscribe": subscribe}[own.job](open_session(own), own)
