"""Handlers of a Bus: functions of the program that it calls in the background, one call at a time.

start_handler.py      starts the handler of ``on``
message_handler.py    ``on``; program_watch.py has ``watch_programs``
kept_handler.py       the subscription of a server, which its next instance continues
handler.py            what both return, and the stop of all at a close
background_calls.py   how both stop; callbacks.py calls their functions
runner.py             runs a handler in a thread or task, also for ``serve`` and ``consume``
binding.py            ties a handler to a server, and skips publications that keep crashing the server
ownership.py          ends a handler when its server exits
server_method.py      calls a server's method
"""
