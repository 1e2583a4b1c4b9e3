import time

from messages import Frame

import zmqcluster as zc

with zc.Bus("factory", name="camera") as bus:
    while True:
        bus.publish("camera.belt", Frame(time.time(), bytes(640 * 480)))
        time.sleep(1 / 30)
