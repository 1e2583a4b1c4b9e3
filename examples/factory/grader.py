import zmqcluster as zc


def grade(celsius: float) -> str:
    return "too hot" if celsius > 210 else "fine"


with zc.Bus("factory", name="grader") as bus:
    bus.serve("grade", grade, concurrency=4)
    bus.wait()
