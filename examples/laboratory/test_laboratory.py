"""Tests of the laboratory, without sockets or other programs: run ``pytest`` in this folder."""

import asyncio

import pytest
from controller import Controller
from driver import serve_oven
from oven import Oven

import zmqcluster as zc
from zmqcluster.testing import Simulation


async def test_heater_runs_below_the_target(node: zc.Node) -> None:
    commands: list[bool] = []
    async with zc.AsyncBus("plant") as bus:
        await bus.serve("switch_heater", commands.append)
        await Controller(bus).start()
        for topic, celsius in [("sensor.oven", 20.0), ("panel.target", 37.0), ("sensor.oven", 36.0), ("sensor.oven", 38.0)]:
            await bus.publish(topic, celsius)
            await asyncio.sleep(1)
    assert commands == [True, False]


def test_scan_reports_each_point(node: zc.Node) -> None:
    with zc.Bus("plant") as bus:
        serve_oven(bus, Oven(measurement_s=0))
        with bus.stream("scan", 3) as points:
            assert [point.wavelength_nm for point in points] == [400, 410, 420]


def test_cancelled_scan_turns_the_lamp_off(node: zc.Node) -> None:
    oven = Oven(measurement_s=0)
    with zc.Bus("plant") as bus:
        serve_oven(bus, oven)
        with bus.stream("scan", 10**9) as points:
            next(points)
            assert oven.is_lamp_on
    assert not oven.is_lamp_on


@pytest.mark.zmqcluster(nodes=["controller", "driver"])
async def test_death_of_the_driver_raises_an_alarm_within_a_second(cluster: Simulation) -> None:
    async def run_driver() -> None:
        await zc.AsyncBus("plant", name="driver").publish("sensor.oven", 20.0)

    await cluster.on("driver", run_driver)
    async with zc.AsyncBus("plant") as bus, bus.subscribe("alarm.driver", bool) as alarms:
        await Controller(bus).start()
        assert (await alarms.get(timeout_s=1)).value is False
        cluster.kill("driver")
        assert (await alarms.get(timeout_s=1)).value is True
