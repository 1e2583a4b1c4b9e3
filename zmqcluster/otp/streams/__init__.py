"""Streamed replies: ``@stream`` methods, async generators that run beside their server.

    reader ── 1. a read-only call ──> server ── starts ──> source ── starts ──> the generator's process
       │ ──── 2. calls for batches ─────────────────────────┘ │
    stand-in <──────────────── monitors ──────────────────────┘

method.py makes the first call, reading.py the others, and source.py answers them. The generator starts at the second
call, so the first one is safe to retry. The stand-in is a process that lives as long as the reader wants items: however
the reader or its node ends, the source sees the stand-in exit.

The streams of a Bus have another protocol: see native/bus/streams.pxi.
"""
