"""Each statement of stored queues uses the intended index, even if the statistics say that the tables are empty."""

import re
from collections import defaultdict
from contextlib import closing

import psycopg

from tests.support.postgres_server import new_database
from zmqcluster.stores.postgres import queue_connection as postgres
from zmqcluster.stores.postgres.migration_sql import create_store
from zmqcluster.stores.queues import (
    appending,
    definitions,
    exchange,
    exchange_postgres,
    exchange_sqlite,
    progress,
    repairs,
    retention,
    summary,
)
from zmqcluster.stores.queues.database import Sql
from zmqcluster.stores.sqlite.queue_database import new_memory_connection

# For each statement, how it finds tasks and messages. The table of the queues is small.
EXPECTED = {
    "CREATE": "messages.last",
    "PAGE": "messages.number",
    "ADD_TASKS": "messages.number",
    "SET_MATCHED": "messages.number",
    "WAITING_COUNT": "tasks.queue",
    "SQLITE_EARLIER": Sql(sqlite="messages.id", postgres=""),
    "POSTGRES_EARLIER": Sql(sqlite="", postgres="messages.id"),
    "LAST_NUMBER": "messages.last",
    "FAILED_PAGE": "messages.number tasks.queue",
    "STILL_FAILED": "messages.number tasks.number",
    "FAIL_PAUSED": "tasks.number",
    "STILL_PAUSED": "messages.number tasks.number",
    "END_BACKOFF": "tasks.number",
    "LISTED_PAGE": "messages.number tasks.queue",
    "STATUSES_OF_IDS": "messages.id tasks.number",
    "RETRY": "tasks.number",
    "BURY_FAILED": "messages.number tasks.number",
    "DROP": "tasks.number",
    "EXAMINE_AGAIN": "messages.number",
    "REMAINING": "messages.number tasks.queue",
    "DELETE_TASKS": "tasks.number",
    "DELETE_QUEUE": "tasks.queue",
    "QUEUES": "tasks.queue",
    "MESSAGE_PAGE": "messages.number",
    "HAS_DUE": "messages.status",
    "NEXT_DUE": "messages.status",
    "SET_EXPIRED": "messages.number tasks.number",
    "DELETE": "messages.number tasks.number",
    "FIRST": "tasks.queue",
    "STILL_UNMATCHED": "messages.number",
    "DROP_UNMATCHED": "messages.number",
    "NUMBERS_OF_ID": "messages.id",
    "COUNTS": "tasks.queue",
    "HAS_TASKS": "tasks.queue",
    "IS_RETAINED": "messages.id",
    "PURGEABLE": "messages.number tasks.queue",
    "CANCELLABLE": "messages.id messages.number tasks.number",
    "BURY": Sql(sqlite="messages.id messages.number tasks.number", postgres=""),
    "REMOVE": Sql(sqlite="messages.id tasks.number", postgres="messages.number tasks.number"),
    "COUNT_AND_TIME": "messages.number tasks.queue",
    "UNMATCHED_COUNT": "messages.status",
    "UNMATCHED_TOPICS": "messages.status",
    "IN_STATE": "messages.number tasks.number tasks.queue",
    "WITH_ID": "messages.id messages.number tasks.number",
    "CONTENT": "messages.number",
    "ACKNOWLEDGE": "tasks.number",
    "ACKNOWLEDGE_LATE": "messages.number tasks.number",
    "END_ATTEMPT": "tasks.number",
    "RESUME": Sql(sqlite="tasks.number", postgres=""),
    "RENEW": Sql(sqlite="tasks.queue", postgres="tasks.number"),
    "RELEASE_UNKNOWN": Sql(sqlite="tasks.queue", postgres=""),
    "HEARTBEATS": Sql(sqlite="tasks.queue", postgres=""),
    "RELEASE_UNKNOWN_AND_READ_HEARTBEATS": Sql(sqlite="", postgres="tasks.number tasks.queue"),
    "END_LONG_BACKOFFS": Sql(sqlite="tasks.queue", postgres="tasks.number tasks.queue"),
    "BLOCKING_TASK": Sql(sqlite="tasks.queue", postgres=""),
    "NEXT_TASKS": Sql(sqlite="messages.number tasks.queue", postgres=""),
    "LEASE": Sql(sqlite="tasks.number", postgres=""),
    "FETCH": Sql(sqlite="", postgres="messages.number tasks.number tasks.queue"),
    "ACKNOWLEDGE_AND_FETCH_ONE": Sql(sqlite="", postgres="messages.number tasks.number tasks.queue"),
    "LARGE_VALUES": Sql(sqlite="", postgres="messages.number"),
    "LOOKAHEAD": "tasks.queue",
    "LEASES": "messages.number tasks.queue",
}
FRAGMENTS = {"TASKS", "SQLITE_TASKS", "POSTGRES_TASKS", "OF_QUEUE", "ADD_TOMBSTONES"}
TYPES = {
    "ids": "text[]",
    **dict.fromkeys(["holder", "state", "error", "scope", "name", "topics", "id", "topic"], "text"),
    **dict.fromkeys(["kept_state", "tombstone_scope"], "text"),
    **dict.fromkeys(["numbers", "running", "held", "skipped", "tokens", "sizes_max"], "bigint[]"),
}
POSTGRES_INDEXES = {  # with their first columns
    "zmqcluster_tasks_pkey": "tasks.queue",
    "zmqcluster_task_numbers": "tasks.number",
    "zmqcluster_messages_pkey": "messages.number",
    "zmqcluster_messages_id_topic_scope_key": "messages.id",
    "zmqcluster_expiry": "messages.status",
}
SQLITE_INDEXES = {
    "INDEX zmqcluster_next (queue=": "tasks.queue",
    "USING PRIMARY KEY (number=": "tasks.number",
    "INTEGER PRIMARY KEY (rowid": "messages.number",
    "INDEX sqlite_autoindex_zmqcluster_messages_1 (id=": "messages.id",
    "INDEX zmqcluster_expiry (status=": "messages.status",
}
LAST_ROW = "messages.last"


def statements(database):
    own = {"sqlite": exchange_sqlite, "postgres": exchange_postgres}[database]
    earlier = f"{database.upper()}_EARLIER"
    yield earlier, getattr(appending, earlier)
    for module in (definitions, exchange, own, progress, repairs, retention, summary):
        for name, value in vars(module).items():
            text = getattr(value, database) if isinstance(value, Sql) else value
            is_statement = isinstance(text, str) and re.match(r"\s*(SELECT|UPDATE|DELETE|INSERT|WITH)", text)
            if is_statement and name not in FRAGMENTS and re.search("zmqcluster_(tasks|messages)", text):
                yield name, text


def assert_plans(reads_of, database="postgres"):
    found = {(name, " ".join(sorted(set(reads_of(text))))) for name, text in statements(database)}
    expected = {name: getattr(reads, database, reads) for name, reads in EXPECTED.items()}
    assert found == {(name, reads) for name, reads in expected.items() if reads}


def reads_in(plan):
    is_search = "Scan" in plan["Node Type"] and plan["Node Type"] != "Tid Scan"  # which gets a row by its address
    if is_search and plan.get("Relation Name") in ("zmqcluster_tasks", "zmqcluster_messages"):
        index = POSTGRES_INDEXES.get(plan.get("Index Name"), "no.index")
        if index == "messages.number" and plan["Scan Direction"] == "Backward":
            yield LAST_ROW
        else:
            has_first_column = re.search(rf"\b{index.partition('.')[2]}\)? [=>]", plan.get("Index Cond", ""))
            yield index if has_first_column else f"all of {index}"
    for child in plan.get("Plans", ()):
        yield from reads_in(child)


def test_plans_of_postgres():
    def reads_of(text):
        template, names = postgres._template_of(text)
        statement = (template % {name.encode(): b"$%d" % number for number, name in enumerate(names, 1)}).decode()
        known = TYPES | {"topics": "text[]"} if "ids" in names else TYPES
        types = [known.get(name, "bigint") for name in names] or ["bigint"]
        connection.execute(f"PREPARE examined({', '.join(types)}) AS {statement}")
        [([explained],)] = connection.execute(
            f"EXPLAIN (FORMAT JSON) EXECUTE examined({', '.join(['NULL'] * len(types))})"
        )
        connection.execute("DEALLOCATE examined")
        return reads_in(explained["Plan"])

    with psycopg.connect(new_database(), prepare_threshold=None) as connection:
        connection.execute(create_store())
        connection.execute(postgres.OF_SESSION)
        assert_plans(reads_of)
        connection.execute("ANALYZE zmqcluster_tasks, zmqcluster_messages")
        assert_plans(reads_of)


def test_plans_of_sqlite():
    def reads_of(text):
        text = text.replace("IN ({rows})", "IN ({})".format(", ".join("?" * 128)))
        values = [0] * text.count("?") or defaultdict(int)
        for *_, step in connection.execute(f"EXPLAIN QUERY PLAN {text}", values):
            if re.fullmatch("SCAN (TABLE )?zmqcluster_messages", step) and "number DESC LIMIT 1" in text:
                yield LAST_ROW
            elif re.match(r"(SEARCH|SCAN) (TABLE )?(zmqcluster_tasks|zmqcluster_messages|t|m)\b|USE .* ORDER BY", step):
                yield next((index for words, index in SQLITE_INDEXES.items() if words in step), step)

    with closing(new_memory_connection()) as connection:
        assert_plans(reads_of, "sqlite")
