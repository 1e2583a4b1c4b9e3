"""Baseline empty_store: the loads of the rows ``growth.*``, in a store that has not been filled."""

from benchmarks.queues.growth import measure_filled, serve_fillings

if __name__ == "__main__":
    serve_fillings(lambda store, _: measure_filled(store, "empty"))
