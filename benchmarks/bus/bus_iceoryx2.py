"""Baseline iceoryx2, for frames: each is copied once, into a loaned sample, and read in place.

An event wakes the subscribers, because polling would take more CPU time.
"""

from __future__ import annotations

import ctypes
import sys
from pathlib import Path
from typing import Any

import iceoryx2

from benchmarks.bus import roles
from benchmarks.bus.driver import Library, System
from benchmarks.bus.roles import IMAGE_BYTES, Role
from zmqcluster.tools.bench.with_bus import FEED


def prefix_of(folder: str) -> str:
    return f"bench_{Path(folder).name}_"


def prepare(system: System) -> None:
    @system.stack.callback
    def remove_segments() -> None:
        """Programs that are killed leave them behind."""
        for path in Path("/dev/shm").glob(f"{prefix_of(system.folder)}*"):
            path.unlink()


def open_services(role: Role) -> tuple[Any, Any]:
    """Return the service of the frames, and that of the events."""
    iceoryx2.set_log_level(iceoryx2.LogLevel.Error)
    config = iceoryx2.config.default()
    config.global_cfg.root_path = iceoryx2.Path.new(role.folder)
    config.global_cfg.prefix = iceoryx2.FileName.new(prefix_of(role.folder))
    node = iceoryx2.NodeBuilder.new().config(config).create(iceoryx2.ServiceType.Ipc)
    name = iceoryx2.ServiceName.new(FEED)
    frames = (
        node.service_builder(name)
        .publish_subscribe(iceoryx2.Slice[ctypes.c_uint8])
        .max_subscribers(role.shape.subscribers_count)
        .subscriber_max_buffer_size(role.shape.bursts_count)  # so the publisher never spins for room
        .enable_safe_overflow(False)
    )
    return frames.open_or_create(), node.service_builder(name).event().open_or_create()


def publish(role: Role) -> None:
    frames, events = open_services(role)
    publisher = frames.publisher_builder().initial_max_slice_len(IMAGE_BYTES).create()
    notifier = events.notifier_builder().create()
    for (image,) in roles.bursts(role.shape):
        sample = publisher.loan_slice_uninit(IMAGE_BYTES)
        ctypes.memmove(sample.payload_ptr, image.ctypes.data, IMAGE_BYTES)
        sample.assume_init().send()
        notifier.notify()


def subscribe(role: Role) -> None:
    frames, events = open_services(role)
    subscriber = frames.subscriber_builder().create()
    listener = events.listener_builder().create()
    buffer_at = (ctypes.c_uint8 * IMAGE_BYTES).from_address
    decode_image = roles.image_decoder()
    take = roles.new_counter(role.shape)
    roles.report_ready()
    while True:
        listener.blocking_wait()
        while (sample := subscriber.receive()) is not None:
            take(decode_image(buffer_at(sample.payload_ptr)))
            sample.delete()


JOBS = {"publish": publish, "subscribe": subscribe}
LIBRARY = Library("benchmarks.bus.bus_iceoryx2", prepare)

if __name__ == "__main__":
    if sys.argv[1:]:
        own = roles.own_role()
        JOBS[own.job](own)
    else:
        LIBRARY.serve()
