import sqlite3
from contextlib import closing

import zmqcluster as zc


def record(message: zc.Message[str]) -> None:
    with closing(sqlite3.connect("audit.db")) as audit, audit:
        audit.execute("CREATE TABLE IF NOT EXISTS events (topic, id, text, UNIQUE (topic, id))")
        audit.execute("INSERT OR IGNORE INTO events VALUES (?, ?, ?)", (message.topic, message.id, message.value))
    print(f"{message.topic} {message.id}: {message.value!r}", flush=True)


with zc.Bus("documents", store="documents.db") as bus:
    bus.consume("documents.*", record, str, queue="audit", ordered=True)
    bus.wait()
