import sys

from messages import Reading

import zmqcluster as zc

name = sys.argv[1]
with zc.Bus("factory", name=name) as bus, bus.subscribe("sensor.>", Reading, queue="consumers") as readings:
    for reading in readings:
        try:
            grade = bus.request("grade", reading.value.celsius)
        except zc.ClusterError as error:  # no grader is running, or it was lost during the request
            grade = f"not graded: {error}"
        print(f"{name}: reading {reading.value.number} is {grade}", flush=True)
