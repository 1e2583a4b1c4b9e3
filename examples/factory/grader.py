import zmqcluster as zc


def grade(celsius: float) -> str:
    if celsius > 210:
        return "too hot"
    return "fine"


with zc.Bus("factory", name="grader") as bus:
    bus.serve("grade", grade, concurrency=4)
    bus.wait()
