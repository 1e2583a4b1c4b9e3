"""Simulated nodes with the endpoints of Buses, whose backlogs show each ``Delivery`` as it has arrived."""

import pytest

import zmqcluster as zc
from zmqcluster.bus.endpoint import Endpoint
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.core import Delivery
from zmqcluster.native.codec import encode_payload
from zmqcluster.testing import Simulation

LONG_VALUE = bytes(600_000)


class EndpointWorld:
    def __init__(self, cluster):
        self.cluster = cluster
        self.endpoints = {}

    def start(self, *names):
        """Start nodes with an endpoint each. They meet when time passes."""
        for name in names:
            self.cluster.start(name)
            self.open(name)

    def open(self, name, scope="bus"):
        self.endpoints[name, scope] = self.cluster.run_on(name, lambda: Endpoint(scope))
        return self.endpoints[name, scope]

    def subscribe(self, name, topic="t", scope="bus", **options):
        backlog = Backlog(scope, topic, is_pattern=topic.endswith(">"), **options)
        self.cluster.run_on(name, lambda: self.endpoints[name, scope].subscriptions.subscribe(backlog))
        return backlog

    def publish(self, value, topic="t", scope="bus"):
        """Publish on node a, and return the message, which then has its number and its time."""
        message = Delivery(topic, encode_payload(value, lambda size_bytes: None))
        self.cluster.at("a", lambda: self.endpoints["a", scope].topics.publish(message))
        return message

    def read(self, backlog):
        self.cluster.run_ms(200)
        return list(iter(backlog.take, None))

    def histories(self):
        return self.cluster.node("a").scheduler.publisher.histories

    def finish_start(self):
        self.cluster.eventually(lambda: not self.histories().is_starting, 120_000)


@pytest.fixture
def world():
    with Simulation(1, ["a", "b"], timing=zc.Timing.lan()) as cluster:
        yield EndpointWorld(cluster)
