"""Server-sent events: a stream or a followed Log as the body of an HTTP response.

bodies.py waits, in a thread or on an event loop; response.py decides what is sent; encoding.py has the format.
"""
