"""A program opens a Bus for each call. Python's own collections free its stopped nodes, and the package runs none."""

from tests.support.bus.scripts import Start, output


def test_stopped_nodes_are_left_to_the_collector_of_the_program(start: Start) -> None:
    source = """
        import gc
        def count_nodes():
            return sum(type(each).__name__ == "Node" for each in gc.get_objects())
        gc.set_threshold(10_000_000)
        collections = []
        gc.callbacks.append(lambda phase, _: collections.append(phase))
        for _ in range(12):
            with zc.Bus("f") as bus:
                bus.publish("n", 1)
        print(len(collections))
        gc.collect()
        print(count_nodes())
    """
    collections_count, nodes_count = map(int, output(start(source)).split())
    assert collections_count == 0
    assert nodes_count <= 2
