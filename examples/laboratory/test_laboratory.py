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
        await bus.publish("panel.target", 37.0)
        for celsius in (36.0, 38.0):
            await bus.publish("sensor.oven", celsius)
            await asyncio.sleep(1)
    assert commands == [True, False]


def test_scan_reports_each_point(node: zc.Node) -> None:
    with zc.Bus("plant") as bus:
        serve_oven(bus, Oven(measurement_s=0))
        with bus.stream("scan", 3) as points:
            assert [wavelength_nm for wavelength_nm, _ in points] == [400, 410, 420]


def test_cancelled_scan_turns_the_lamp_off(node: zc.Node) -> None:
    oven = Oven(measurement_s=0)
    with zc.Bus("plant") as bus:
        serve_oven(bus, oven)
        with bus.stream("scan", 10**9) as points:
            next(points)
            assert oven.is_lamp_on
    assert not oven.is_lamp_on


@pytest.mark.zmqcluster(nodes=2)
async def test_death_of_the_driver_raises_an_alarm_within_a_second(cluster: Simulation) -> None:
    async def run_driver() -> None:
        async with zc.AsyncBus("plant", name="driver") as bus:
            await bus.wait()

    cluster.spawn("b", run_driver)
    async with zc.AsyncBus("plant") as bus, bus.subscribe("alarm.driver", bool) as alarms:
        await Controller(bus).start()
        assert (await alarms.get(timeout_s=1)).value is False
        cluster.crash("b")
        assert (await alarms.get(timeout_s=1)).value is True
