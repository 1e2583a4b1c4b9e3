"""Small modules that all layers may use.

constants.py       limits and sizes
frozen.py          dataclasses that are quick to import
lazy_imports.py    performs lazy imports early: those of the package, and those of a program
late_imports.py    imports a part of the package in a thread, while a node runs
node_local.py      the keys of what exists once on each node

node_log.py        the log records of a node, and the limits on repeated ones
shown_text.py      escapes users' text for terminals and logs
secret_text.py     masks secrets in that text
own_command.py     the commands that messages suggest
up_channel.py      the reports between the launcher and its programs

daemon_threads.py  threads that do not keep a program alive
end_of_loop.py     tasks that outlast the end of ``asyncio.run``
forks.py           the hooks of ``os.fork``, and the order of their locks
host_lookup.py     name resolution that does not block the event loop
interrupts.py      cleanup that Ctrl-C cannot skip
private_names.py   reads the private names of other libraries
pytest_run.py      the run of pytest in this process
system/            what differs between Linux, musl and macOS: a port starts here
"""
