"""Keeps the user's data out of the text of the statements of stored queues.

PostgreSQL shows the text of a statement to monitoring roles, and logs that text when the statement fails. The user's
data therefore always travels in parameters. If the statement that needs the data cannot have parameters, a *binding
statement* comes first. It takes no lock, and only copies each of its parameters to a setting of the transaction:

    SELECT set_config('zmqcluster.value_1', $1::text, true)        INSERT ... current_setting('zmqcluster.value_1')

Numbers, and the texts in PLAIN, may be literals. Most transactions of a consumer have no other parameters.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from psycopg import pq

from zmqcluster.stores.postgres.blocking_requests import PipelinedStatement
from zmqcluster.stores.postgres.literals import text_form, type_name
from zmqcluster.stores.queues.database import TextList

# The parameters that name a program, a scope or one of our own states.
PLAIN = frozenset({"holder", "publisher", "scope", "tombstone_scope", "state", "kept_state", "status"})
BINARY = pq.Format.BINARY
TEXT = pq.Format.TEXT


def has_user_data(names: Iterable[str], values: dict[str, Any]) -> bool:
    """Return whether any of these parameters must not be a literal."""
    for name in names:
        value = values[name]
        if isinstance(value, (str, bytes, TextList)) and value and name not in PLAIN:
            return True
    return False


def may_be_literal(name: str, value: object) -> bool:
    """Return whether a parameter stays in the text beside a binding statement. A list does not, as it may be long."""
    return isinstance(value, int) or name in PLAIN


def with_parameters(text: bytes, values: Sequence[Any], *, is_prepared: bool = False) -> PipelinedStatement:
    """Return a statement with these values for $1, $2 and so on. Raises as ``text_form``."""
    fields = [value if isinstance(value, bytes) else text_form(value) for value in values]
    formats = [BINARY if isinstance(value, bytes) else TEXT for value in values]
    return PipelinedStatement(text, fields, formats, is_prepared)


class BoundValues:
    """Collects the values of one binding statement."""

    def __init__(self) -> None:
        self._values: list[Any] = []
        self._calls: list[bytes] = []

    def add(self, value: Any) -> bytes:
        """Return the expression with which a later statement reads the value."""
        self._values.append(value)
        number = len(self._values)
        parameter = b"$%d::bytea" % number if isinstance(value, bytes) else b"$%d" % number
        self._calls.append(b"set_config('zmqcluster.value_%d', %b::text, true) IS NULL" % (number, parameter))
        return b"current_setting('zmqcluster.value_%d')::%b" % (number, type_name(value))

    def binding_statement(self) -> PipelinedStatement:
        """No operand of OR is true, so all are evaluated, and the answer has no row. Raises as ``text_form``."""
        return with_parameters(b"SELECT WHERE " + b" OR ".join(self._calls), self._values)
