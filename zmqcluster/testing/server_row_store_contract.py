"""Contract tests of a store with rows and mail that talks to a server: a fault at each packet of a ``save``."""

from functools import partial

from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing.row_store_contract import RowStoreContract, inbox, letter, put, row_change, row_rule, stored
from zmqcluster.testing.server_store_contract import ServerContractBase, retry
from zmqcluster.testing.store_contract import load, save


def _receiver_of(key: Key) -> Key:
    return Key("funds", key.name)


def _before(key: Key) -> Change:
    return row_change(1, key=key, sent=[letter(b"in", key)])


def _held(key: Key) -> Change:
    return row_change(2, key=key, written=put(b"k"), consumed=[b"in"], sent=[letter(b"out", _receiver_of(key))])


class ServerRowStoreContract(RowStoreContract, ServerContractBase):
    """A pytest suite for a custom store that connects to a database server. It has the tests of ``RowStoreContract``,
    and also tests network faults.

    Subclass it, and override the same four methods as for ``ServerStoreContract``.
    """

    @row_rule
    async def test_interrupted_change_is_committed_as_a_whole_or_not_at_all(self, direct: RowStore) -> None:
        async def contents(key: Key) -> list[object]:
            mail = [await inbox(direct, each) for each in (key, _receiver_of(key))]
            return [(await load(direct, key)).state, await stored(direct, key), *mail]

        async for _, proxy, keys, saving in self._interrupted_saves("request", _before, _held):
            found = await self._release_after(proxy, contents(keys[0]))
            assert found in ([b"a1", {}, [b"in"], []], [b"a2", {b"k": b"v"}, [], [b"out"]])
            proxy.cut()
            await saving

    @row_rule
    async def test_retry_after_a_lost_answer_sends_no_letter_twice(self, direct: RowStore) -> None:
        """The receiver consumes the letter while the answer is in transit."""

        async def consume(receiver: Key, number: int) -> bool:
            return await save(direct, row_change(number, key=receiver, consumed=[b"out"])) == [True]

        async for store, proxy, keys, saving in self._interrupted_saves("answer", _before, _held):
            receiver = _receiver_of(keys[0])
            is_consumed = await self._before_cut(proxy, consume(receiver, 1), saving)
            assert await retry(partial(save, store, *map(_held, keys))) == [True, True]
            assert await consume(receiver, 2) is not is_consumed
