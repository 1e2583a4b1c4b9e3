"""``forget``: delete the saved state of a durable server, with its Logs and Tables, as ``zc.forget`` does.

$ python -m zmqcluster forget donors aisha --store donors.db
"""

import argparse

from zmqcluster.durable.cleanup.forgetting import InboxRemoval, delete_state, remove_rows
from zmqcluster.durable.limits.recovery import check_not_active
from zmqcluster.durable.limits.settings import is_limit
from zmqcluster.durable.state.state_writer import CHECK_S
from zmqcluster.errors import UsageError
from zmqcluster.stores.row_store import row_store_of
from zmqcluster.stores.sql_rows import now_ms
from zmqcluster.stores.store import Key, Store
from zmqcluster.tools.commands.chosen_store import add_store, check_kind, run_with_store
from zmqcluster.tools.commands.command import DONE, FAILED, Command, Options, print_remark, print_text, utf_8_text

MAY_BE_USED = (
    "the limit {!r} may be in use, and would lose its holders, backlog and overrides. Nothing was deleted: if the "
    "program no longer has this Limit, add --removed"
)


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("kind", type=utf_8_text, help='durable="KIND" of the class')
    options.add_argument("name", type=utf_8_text, help="name of the server")
    about = "also empty its inbox: messages from other workers return to them, and the rest is deleted"
    options.add_argument("--mail", action="store_true", help=about)
    options.add_argument("--removed", action="store_true", help="for a limit: the program no longer has it")
    add_store(options)


def _perform(options: Options) -> int:
    check_kind(options.kind)
    return run_with_store(_forget, options)


async def _forget(store: Store, options: Options) -> int:
    key = Key(options.kind, options.name)
    if is_limit(key):
        await check_not_active(store, key, now_ms())
        if not options.removed:  # in the store it looks like one that is idle, or whose nodes are stopped
            raise UsageError(MAY_BE_USED.format(key.name))
    rows = await row_store_of(store)
    removal = InboxRemoval(rows, key, now_ms) if options.mail and rows is not None else None
    found = await (delete_state(store, key) if removal is None else removal.delete_with_state())
    if removal is not None:
        await removal.remove_rest()
    await remove_rows(store, key, found, now_ms())
    if found.state is None:
        print_remark(f"zmqcluster: {key.kind} {key.name!r} has no saved state")
    else:
        stops = f"it stops within {CHECK_S:g} s, or in a shard at its next message after that"
        print_text(f"{key.kind} {key.name!r} is forgotten; if it is running, {stops}")
    if removal is not None:
        print_text(str(removal))
    if rows is not None and (count := sum([1 async for _ in rows.letters(*key)])):
        print_remark(f"zmqcluster: its inbox keeps {count} message(s), which the command mail lists; see --mail")
    return DONE if found.state is not None or (removal is not None and removal.has_removed) else FAILED


FORGET = Command("delete the saved state of a durable server", _configure, _perform)
