"""The rows ``bus.*``: Bus and AsyncBus in the shapes of real systems, against Zenoh, pyzmq, iceoryx2 and NATS."""
