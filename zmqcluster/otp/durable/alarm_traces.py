"""Traces of alarms, in the entry TRACES of a state: ``{name: [the first time for which it was set, trace]}``.

A store may have alarms that release 0.2 has moved without changing this table. The time shows if an entry applies.
"""

from __future__ import annotations

from zmqcluster.otp.durable import tracing
from zmqcluster.otp.durable.alarm_schedule import Schedule
from zmqcluster.otp.durable.due_times import ALARMS, REPEATS, attempts_of
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["TRACES", "drop_stale_traces", "save_trace", "trace_of"]

TRACES = "zc.alarms.traces"
TRACES_MAX = 100  # of one server: a trace takes several times the room of its alarm, and each commit writes it


def trace_of(state: SavedState, name: str) -> str:
    entry = state.extra_fields.get(TRACES, {}).get(name)
    return entry[1] if entry is not None and entry[0] == _first_ms(state, name) else ""


def save_trace(state: SavedState, name: str, is_ringing: bool) -> None:
    """The running handler has set the alarm. One that keeps its time keeps its trace, and so needs no commit."""
    if trace_of(state, name) and not is_ringing:
        return
    state.put(TRACES, name, None)
    if (tracer := tracing.tracer) is not None and len(state.extra_fields.get(TRACES, ())) < TRACES_MAX:
        repeats = is_ringing or name in state.extra_fields.get(REPEATS, ())
        if trace := tracer.send(tracing.Destination("alarm", state.store_key, name), is_linked=repeats):
            state.put(TRACES, name, [_first_ms(state, name), trace])


def drop_stale_traces(state: SavedState) -> None:
    for name in [each for each in state.extra_fields[TRACES] if not trace_of(state, each)]:
        state.put(TRACES, name, None)


def _first_ms(state: SavedState, name: str) -> int | None:
    entries = state.extra_fields
    if name not in entries.get(ALARMS, ()):
        return None
    if name in entries.get(REPEATS, ()):
        return Schedule(*entries[REPEATS][name][1:]).first_ms
    return attempts_of(entries, ALARMS, name, entries[ALARMS][name])[0]
