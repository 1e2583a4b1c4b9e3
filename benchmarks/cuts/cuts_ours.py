"""zmqcluster in a cut: a Bus at each end, over TCP with CURVE."""

from __future__ import annotations

from typing import Any

import zmqcluster as zc
from benchmarks.cuts.programs import PORT, TOPIC, Role, log_message, log_notice, own_role, paced_messages

SCOPE = "cuts"
BUS_OPTIONS: dict[str, dict[str, Any]] = {"defaults": {}, "replay": {}, "history": {"history_bytes": 64 * 2**20}}
SUBSCRIPTION_OPTIONS: dict[str, dict[str, Any]] = {
    "defaults": {},
    "replay": {"replay_s": 300},
    "history": {"replay_s": 300},
}


def publisher_name(role: Role) -> str:
    return f"publisher@{role.address}:{PORT}"


def publish(role: Role) -> None:
    with zc.Bus(SCOPE, name=publisher_name(role), **BUS_OPTIONS[role.settings]) as bus:
        for message in paced_messages(role.rate):
            bus.publish(TOPIC, message)


def subscribe(role: Role) -> None:
    options = SUBSCRIPTION_OPTIONS[role.settings]
    with (
        zc.Bus(SCOPE, topologies=[zc.Static([publisher_name(role)])]) as bus,
        bus.subscribe(TOPIC, bytes, on_lagged=lambda gap: log_notice(gap.count), **options) as messages,
    ):
        for message in messages:
            log_message(message.value)


if __name__ == "__main__":
    own = own_role()
    {"publish": publish, "subscribe": subscribe}[own.job](own)
