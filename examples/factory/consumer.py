import sys

from messages import Reading

import zmqcluster as zc


def consume(reading: zc.Message[Reading]) -> None:
    try:
        grade = bus.request("grade", reading.value.celsius)
    except zc.ClusterError as error:  # no grader is running, or it was lost during the request
        grade = f"not graded: {error}"
    print(f"reading {reading.value.number} is {grade}", flush=True)


with zc.Bus("factory", name=sys.argv[1]) as bus:
    bus.on("sensor.>", consume, Reading, queue="consumers")
    bus.wait()
