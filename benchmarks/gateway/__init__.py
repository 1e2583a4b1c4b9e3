"""The gateway, beside a Python loop that forwards the same JSON between two sockets of pyzmq."""
