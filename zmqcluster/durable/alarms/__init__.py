"""Timers that are saved with the state of a durable server, so that they survive a restart, a move and sleep.

An *alarm* is a named timer that a handler sets. A *timeout* is a timer of a durable state machine. The commit of a
handler stores such a timer, and the commit of the handler that it triggers removes it.

    alarms.py         sets and cancels alarms, runs due alarms, and retries failed alarms
    claims.py         keeps unconnected programs on one store from firing the same occurrence
    schedule.py       the times at which a repeating alarm fires
    saved_timers.py   saves the timeouts of a state machine, and starts them again
"""
