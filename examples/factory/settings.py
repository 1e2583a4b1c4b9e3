import sys

import zmqcluster as zc

with zc.Bus("factory", name=sys.argv[1]) as bus:
    bus.publish("settings.interval_s", 0.25, retain=True)
    bus.wait()  # a retained value ends with its publisher
