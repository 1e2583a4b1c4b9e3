import time

from messages import Frame

import zmqcluster as zc

with zc.Bus("factory", name="analyser") as bus, bus.subscribe("camera.*", Frame, latest=True) as frames:
    for frame in frames:
        print(f"{frame.topic}: the frame is {time.time() - frame.value.taken_s:.2f} s old", flush=True)
        time.sleep(0.2)  # in place of a model, which is slower than the camera
