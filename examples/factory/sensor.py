import itertools
import random
import time

from messages import Reading

import zmqcluster as zc

with zc.Bus("factory", name="sensor") as bus:
    with bus.subscribe("settings.interval_s", float) as settings:
        interval_s = settings.get().value
    for number in itertools.count():
        bus.publish("sensor.oven", Reading(number, random.uniform(180, 220)))
        time.sleep(interval_s)
