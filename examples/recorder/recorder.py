"""Store each reading once, through network cuts and restarts of this program."""

import sqlite3

import zmqcluster as zc

OUTAGE_S = 300  # the longest cut, or time without a recorder, that loses nothing

database = sqlite3.connect("readings.db")
database.execute("PRAGMA journal_mode = WAL")  # so that a long query of another program does not block this one
database.execute(
    "CREATE TABLE IF NOT EXISTS readings (publisher, number, time_s, topic, value, PRIMARY KEY (publisher, number))"
)

with (
    zc.Bus("plant", name="recorder") as bus,
    bus.subscribe("sensor.>", float, replay_s=OUTAGE_S, past_s=OUTAGE_S) as readings,
):
    for reading in readings:
        row = (reading.publisher, reading.number, reading.time_s, reading.topic, reading.value)
        # After a restart, past_s also brings readings that are stored already. The primary key rejects them.
        database.execute("INSERT OR IGNORE INTO readings VALUES (?, ?, ?, ?, ?)", row)
        database.commit()
