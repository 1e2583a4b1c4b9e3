"""Services of a Bus. A service is a group, and a request is a call to one of its *instances*.

requester.py   the caller of ``request``; caller.py finds its server, and has its errors
proxy.py       ``proxy``, which makes requests and streams by the signature of a function
request_all.py ``request_all``, which sends one request to each server
tallies.py     the counts of the requests of a scope
servers.py     the servers of a Bus, and how they stop
start.py       ``serve``; function_kinds.py tells generators and async functions from plain ones
instance.py    one server, with function.py, or with method.py for a method of a GenServer
parameters.py  the decoders for the arguments of such a function, which a proxy uses too
tickets.py     how requests wait for a free server: waiting_line.py at the caller, and offers.py at the server
occupancy.py   the other work of the server behind a method, which offers.py takes into account
streams.py     the block of ``stream``
generator.py   runs the generator of a stream; generator_steps.py has what the thread of a plain one needs
"""
