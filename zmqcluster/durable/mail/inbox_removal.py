"""InboxRemoval: empties the inbox of a worker that is forgotten, in the commit of its tombstone.

A *letter* is a stored message, and an *inbox* is the letters that wait for one worker. A *tombstone* is the change that
deletes a worker's state. A removed letter is *returned* to the worker that has sent it, which gets an Undelivered; if
no worker has sent it, it is deleted. A *parked* letter stays in the inbox, but is not delivered.

    read the inbox ──> commit the tombstone, which consumes the letters and sends the returns ──> remove what is left
          ^                 │ refused: the worker has consumed one of them meanwhile
          └── pause its inbox; if that does not help, withdraw the due letters one by one

With two commits, either a letter could create the worker again, or a worker that survives would have lost letters.
Rule: before the tombstone a letter may be returned or parked, but none is deleted.

The removal takes the letters of its first read, and those that the worker sends to itself. Any other letter has come
after ``forget`` began, and is left for the worker's next state.
"""

from collections.abc import Awaitable, Callable
from uuid import uuid4

from zmqcluster.durable.commit.pending_rows import LIFE, ROW_BYTES
from zmqcluster.durable.mail.letter import body_of, is_returnable, returned
from zmqcluster.durable.state.state_format import entry_of
from zmqcluster.errors import DecodeError
from zmqcluster.stores.row_store import InboxRange, Letter, RowChange, RowStore, RowWrites
from zmqcluster.stores.store import Change, Key, Saved

HELD_BYTES_MAX = 16 * 1024 * 1024  # of the letters in one commit; further ones are returned one by one, before it
TRIES_MAX = 100
PAUSES_MAX = 3  # a pause misses an instance that is starting, and a commit that is under way
TOO_BUSY = (
    "{} {!r} is not forgotten: in each of {} tries it has handled another message first. Nothing was deleted, but "
    "some of its messages may be returned or parked. Try again, or call zc.forget on a node that can reach it"
)


class InboxRemoval:
    """The removal of one inbox. Its methods raise the errors of the store, and may then be called again."""

    def __init__(self, store: RowStore, key: Key, unix_ms: Callable[[], int]) -> None:
        self._store = store
        self._key = key
        self._unix_ms = unix_ms
        self._first_ids: set[bytes] | None = None  # the letters of the first read
        self._ids: list[bytes] = []  # the letters of the last read, which the tombstone consumes
        self._held: list[Letter] = []  # the first of those letters, up to HELD_BYTES_MAX
        self.returns: list[Letter] = []  # the Undelivered letters that the tombstone sends
        self._counted_ids: set[bytes] = set()  # a custom store may ignore the writes of a tombstone
        self.returned_count = 0
        self.deleted_count = 0

    def __str__(self) -> str:
        return f"{self.returned_count} message(s) returned to their senders, {self.deleted_count} deleted"

    @property
    def has_removed(self) -> bool:
        return bool(self.returned_count or self.deleted_count)

    async def delete_with_state(self, pause: Callable[[], Awaitable[None]] | None = None) -> Saved:
        """Write the tombstone, whichever instance runs; return what was saved before.

        Args:
            pause: asks the instance to leave its letters alone. A command cannot reach it.
        Raises:
            TimeoutError: the worker handles its messages to itself faster than they can be withdrawn.
        """
        for tried_count in range(TRIES_MAX):
            if pause is not None and tried_count < PAUSES_MAX and await self._has_due_letter():
                await pause()
            (found,) = await self._store.load([self._key])
            await self.read()
            if found.state is None and not self._ids:
                if await self._store.load([self._key]) == [found]:  # else its first commit has consumed the letters
                    return found
                continue
            tombstone = self.attach(Change(self._key, f"forget {uuid4()}", found.revision, found.version, None))
            if (await self._store.save([tombstone]))[0] is not False:
                self.on_committed()
                return found
            if pause is None or tried_count >= PAUSES_MAX:
                await self._withdraw()
        raise TimeoutError(TOO_BUSY.format(*self._key, TRIES_MAX))

    async def read(self) -> None:
        """Find the letters for ``attach``, and return to their senders those for which its commit has no room."""
        self._ids = []
        self._held = []
        self.returns = []
        size_bytes = 0
        async for letter in self._store.letters(*self._key):
            if not self._is_from_before(letter) and letter.sender != self._key:
                continue
            back = _return_of(letter)
            size_bytes += ROW_BYTES + len(letter.body)
            if size_bytes <= HELD_BYTES_MAX:
                self._held.append(letter)
            elif back is not None and await self._remove(letter):
                continue
            self._ids.append(letter.id)
            if back is not None:
                self.returns.append(back)
        if self._first_ids is None:
            self._first_ids = set(self._ids)

    def attach(self, tombstone: Change) -> Change:
        """Return the tombstone with the removal of the letters that were read."""
        writes = RowWrites(1, 1, consumed=self._ids, sent=self.returns)
        return RowChange.of(tombstone, writes) if self._ids else tombstone

    def on_committed(self) -> None:
        self._counted_ids = set(self._ids)
        self.returned_count += len(self.returns)
        self.deleted_count += len(self._ids) - len(self.returns)

    async def remove_rest(self) -> None:
        """Remove what the worker has sent itself since the last read, and what no tombstone has consumed."""
        async for letter in self._store.letters(*self._key):
            if self._is_from_before(letter) or (letter.sender == self._key and await self._has_ended(letter)):
                await self._remove(letter)

    async def _has_due_letter(self) -> bool:
        (first,) = await self._store.read_mail([InboxRange(self._key, self._unix_ms(), 1)])
        return bool(first.items)

    def _is_from_before(self, letter: Letter) -> bool:
        return self._first_ids is None or letter.id in self._first_ids

    async def _has_ended(self, letter: Letter) -> bool:
        """Return whether the state that sent this letter to itself was deleted.

        The last 8 bytes of the id name that state.
        """
        (saved,) = await self._store.load([self._key])
        return bool(entry_of(saved.state, LIFE) != int.from_bytes(letter.id[-8:]))

    async def _withdraw(self) -> None:
        """Take the due letters out of the worker's reach one by one: return them to their senders, or park them.

        This begins with the last letter and stops at one that the worker has consumed, so the worker handles none out
        of order.
        """
        for letter in reversed(self._held):
            if letter.due_ms is None or letter.due_ms > self._unix_ms():
                continue
            if _return_of(letter) is None:
                is_withdrawn = await self._store.replace_letter(letter, letter._replace(due_ms=None))
            else:
                is_withdrawn = await self._remove(letter)
            if not is_withdrawn:
                return

    async def _remove(self, letter: Letter) -> bool:
        back = _return_of(letter)
        is_removed = await self._store.replace_letter(letter, back)
        if is_removed and letter.id not in self._counted_ids:
            self.returned_count += back is not None
            self.deleted_count += back is None
        return is_removed


def _return_of(letter: Letter) -> Letter | None:
    """Return the Undelivered for a letter; None if no other worker can take it back."""
    try:
        body = body_of(letter)
    except DecodeError:
        return None
    if letter.sender == letter.to or not is_returnable(letter, body):
        return None
    return returned(letter, body, "Forgotten", "the receiver has been forgotten")
