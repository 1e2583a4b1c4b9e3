"""The table of mail in PostgreSQL, as a connection of the user's program reaches it.

The INSERT names the schema, so it ignores ``search_path``. It writes nothing in another store, or in a copy of the
database under another name. It takes no lock that a node's commit waits for, and leaves nothing in the session.
"""

from typing import Any, NamedTuple

from zmqcluster.stores.row_store import Letter

# It identifies a running server, whatever the snapshot of the transaction that asks.
SERVER_START_US = "CAST(extract(epoch FROM pg_postmaster_start_time()) * 1000000 AS bigint)"


class _HiddenBytes(bytes):
    """Bytes whose repr keeps a letter's arguments out of SQLAlchemy's errors and logs.

    A memoryview would do that too, but pg8000 sends the text of its repr.
    """

    __slots__ = ()

    def __repr__(self) -> str:
        return f"<{len(self)} bytes>"


class InsertStatement(NamedTuple):
    """A statement with ``%(name)s`` for its values. It returns a row if it has written the letter."""

    text: str
    values: dict[str, Any]


class MailLocation(NamedTuple):
    """``text`` is the statement for the store ``identity`` in ``database``: see postgres/store.py."""

    text: str
    identity: str
    database: str
    server_start_us: int

    def insert(self, letter: Letter) -> InsertStatement:
        values = {
            "kind": letter.to.kind,
            "name": letter.to.name,
            "id": letter.id,
            "sender_kind": letter.sender.kind,
            "sender_name": letter.sender.name,
            "due_ms": letter.due_ms,
            "body": _HiddenBytes(letter.body),
        }
        place = {"identity": self.identity, "database": self.database, "server_start_us": self.server_start_us}
        return InsertStatement(self.text, values | place)
