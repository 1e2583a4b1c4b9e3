"""Publish ten temperatures a second, and print each one."""

import random
import sys
import time

import zmqcluster as zc

name = sys.argv[1] if len(sys.argv) > 1 else "sensor"

with zc.Bus("plant", name=name) as bus:
    while True:
        celsius = random.uniform(180, 220)
        bus.publish("sensor.oven", celsius, retain=True)
        print(celsius, flush=True)
        time.sleep(0.1)
