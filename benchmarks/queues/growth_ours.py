"""The rows ``growth.*``: stored queues in a store that growth.py has filled."""

from benchmarks.queues.growth import measure_filled, serve_fillings

if __name__ == "__main__":
    serve_fillings(measure_filled)
