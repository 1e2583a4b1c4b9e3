"""Handlers of a Bus: functions of the program that it calls in the background, one call at a time.

start_handler.py      starts the handler of ``on``
message_handler.py    ``on``; program_watch.py has ``watch_programs``
kept_handler.py       the subscription of a server, which its next instance continues
handler.py            what both return, and the stop of all at a close
background_calls.py   how both stop; callbacks.py calls their functions
runner.py             runs a handler in a thread or task, also for ``serve`` and ``consume``
binding.py            ties a handler to a server; ownership.py ends it when that server exits
bad_messages.py       the publications that keep crashing a server, and are skipped
server_method.py      calls a server's method
server_errors.py      how the call of a server's method has failed
"""
