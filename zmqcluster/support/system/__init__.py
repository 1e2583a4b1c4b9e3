"""Portability layer: what differs between operating systems and C libraries. A port to another system starts here.

No other folder tests ``sys.platform``, reads ``/proc``, or asks whether the system has a function. The rest of the
package needs POSIX, ``flock`` and Unix sockets. Each entry says what a file needs, and what happens without it.

    clocks.py       a clock that counts while the host sleeps; without it a lease outlasts a sleep, so a port needs one.
                    CPU clocks of threads; without them no step that computes is noticed
    processes.py    ``/proc/PID/stat``; without it ``ls`` shows no age, and a zombie counts as alive.
                    The affinity of a process; without it all cores count.
                    ``/proc/loadavg``; without it an overloaded host is not recognized.
                    Control groups; without them a caller spins for its replies even under a CPU quota
    busy_host.py    ``/proc/stat`` for a benchmark's warning of a busy host; without it the load average
    sessions.py     ``/proc`` for the processes that the launcher stops; without it ``ps`` and ``lsof``
    memory.py       ``/proc/PID/statm``; without it the collector is not paced
    memfd.pyx       ``memfd_create`` with seals; without it long messages pass through sockets
    descriptors.py  ``/dev/fd``; without it every descriptor is polled.
                    epoll, which only has to be emptied in a forked child where it exists
    files.py        locks of open file descriptions; without them SQLite's locks are taken again and again.
                    The table of mounts; without it a network file system is not refused.
                    ``/dev/shm`` and ``/run/user``; without them nodes meet in ``/tmp``
    sockets.py      Linux's options of TCP; without them retransmissions back off, handshakes are not limited, and
                    the key of an open port cannot change.
                    ``/proc/net/unix``; without it a script misses programs whose run directory was just removed
    threads.py      the default size of a thread's stack; where it is unknown, our threads ask for their own
    file_identity.pyx
                    ``statx``; without it ``stat``
    fork_count.pyx  ``pthread_atfork``, which a port needs
    sigterm_watchdog.pyx
                    ``sigaction``, POSIX threads and C11 atomics, which a port needs
    c_library.pxd   the C functions that compiled code needs. Its clocks must be those of clocks.py

docs/operation/installing.md tells users what a Mac lacks.
"""
