"""Services of a Bus. A service is a group, and a request is a call to one of its *instances*.

requester.py   the caller of ``request``; caller.py finds its server, waits for a free one, and has its errors
proxy.py       ``proxy``, which makes requests and streams by the signature of a function
request_all.py ``request_all``, which sends one request to each server
tallies.py     the counts of the requests of a scope
servers.py     the servers of a Bus, and how they stop
start.py       ``serve``
instance.py    one server; function.py runs its function, or the method of a GenServer
parameters.py  the decoders for the arguments of such a function, which a proxy uses too
tickets.py     the protocol by which requests wait at their callers for a free server
streams.py     the block of ``stream``
generator.py   runs the generator of a stream; generator_steps.py has what the thread of a plain one needs
"""
