"""``mail``: list the stored messages of ``on_commit`` and ``enqueue``, and resolve those that no worker takes.

$ python -m zmqcluster mail accounts --store bank.db
accounts 'bob'
  5d41402abc4b  parked    credit(int)  from enqueue, due 2027-03-22T09:00:00Z, attempts: 10
                ValueError: the account is frozen

A listing has the values of the arguments only if it is of one receiver, or in JSON.

Each action replaces a letter only if it is stored unchanged, and a worker's commit is refused unless the letter that it
consumes exists. So nodes may keep running: a letter is either handled, or returned or dropped, and never both.
"""

import argparse
import json
from collections.abc import Callable, Mapping
from typing import Any

from zmqcluster.durable.mail.letter import body_of, describe, is_returnable, retried, returned, short_id
from zmqcluster.durable.once.once import SKIPPED_CALLS
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.native.brief_text import brief_call
from zmqcluster.stores.row_store import Letter, RowStore, row_store_of
from zmqcluster.stores.sql_rows import now_ms
from zmqcluster.stores.store import Key, Store
from zmqcluster.tools.commands.chosen_store import add_store, check_kind, run_with_store
from zmqcluster.tools.commands.command import (
    DONE,
    FAILED,
    Command,
    Options,
    print_remark,
    print_text,
    to_json,
    utf_8_text,
)
from zmqcluster.tools.commands.selection import check_selection
from zmqcluster.tools.commands.workers.readable import readable_letter

ALL = "all"
STATUSES = ("pending", "delayed", "retrying", "waiting", "parked")
ARGUMENTS_LENGTH_MAX = 200  # in the text; --json has them whole
WAITING = (
    "a waiting message holds back the later ones of its sender until a release can handle it. Deploy one, or use "
    "--return ID, which sends Undelivered to the sender, or --park ID"
)


class Unsuitable(Exception):
    """The action does not apply to this letter."""


def _retry(letter: Letter) -> Letter:
    if letter.due_ms is not None:
        raise Unsuitable("it is not parked, so it is delivered or retried anyway")
    return retried(letter)


def _drop(letter: Letter) -> None:
    if letter.due_ms is not None:
        raise Unsuitable("only a parked message can be dropped: use --park first")


def _park(letter: Letter) -> Letter:
    return letter._replace(due_ms=None)


def _return(letter: Letter) -> Letter:
    try:
        body = body_of(letter)
    except DecodeError as error:
        raise Unsuitable(str(error)) from None
    if not is_returnable(letter, body):
        raise Unsuitable("it is an Undelivered" if body.error else "no worker has sent it")
    return returned(letter, body, "Returned", body.problem or "an operator has returned the message")


# The replacement of a letter, the status of the letters that ALL selects, the past participle, and the help.
ACTIONS: Mapping[str, tuple[Callable[[Letter], Letter | None], str, str, str]] = {
    "retry": (_retry, "parked", "retried", "deliver a parked message again"),
    "drop": (_drop, "parked", "dropped", "delete a parked message; its sender is not told"),
    "return": (_return, "waiting", "returned", "give a message back to its sender, as Undelivered"),
    "park": (_park, "waiting", "parked", "set a message aside, so that later ones are delivered"),
}


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("kind", nargs="?", type=utf_8_text, help='durable="KIND" of the receivers')
    options.add_argument("name", nargs="?", type=utf_8_text, help="key of one receiver")
    options.add_argument("--json", action="store_true", help="print a line of JSON for each message")
    group = options.add_mutually_exclusive_group()
    group.add_argument("--status", choices=STATUSES, help="list only these messages")
    for name, (_, status, _, about) in ACTIONS.items():
        group.add_argument(f"--{name}", metavar="ID", help=f"{about}; '{ALL}' is each {status} one of KIND")
    add_store(options)


def _perform(options: Options) -> int:
    if options.kind is not None:
        check_kind(options.kind)
    elif any(getattr(options, action) == ALL for action in ACTIONS):
        raise ConfigError(f'{ALL} of which receivers? write durable="..." of their class, such as: mail accounts')
    return run_with_store(_with_store, options, only_reads=all(getattr(options, each) is None for each in ACTIONS))


async def _with_store(store: Store, options: Options) -> int:
    rows = await row_store_of(store)
    if rows is None:
        raise ConfigError(f"{store!r} has no mail: on_commit and enqueue need the tables of SQLite or PostgreSQL")
    changes_all = any(getattr(options, action) == ALL for action in ACTIONS)
    await check_selection(store, options, options.name, changes_all=changes_all)
    action = next((action for action in ACTIONS if getattr(options, action) is not None), None)
    return await (_list(rows, options) if action is None else _act(rows, options, action))


async def _list(store: RowStore, options: Options) -> int:
    counts = dict.fromkeys(STATUSES, 0)
    inbox: Key | None = None
    async for letter in store.letters(options.kind, options.name):
        fields = readable_letter(letter, now_ms())
        if options.status in (None, fields["status"]):
            counts[fields["status"]] += 1
            _print(letter, fields, options, is_first=letter.to != inbox, shows_values=options.name is not None)
            inbox = letter.to
    summary = ", ".join(f"{count} {status}" for status, count in counts.items() if count)
    print_remark(summary or "no such message is stored")
    if counts["waiting"]:
        print_remark(f"zmqcluster: {WAITING}")
    return DONE


async def _act(store: RowStore, options: Options, action: str) -> int:
    """Print each letter that is changed, so that a dropped one is on record."""
    replacement_of, status, done, _ = ACTIONS[action]
    wanted = getattr(options, action)
    done_count = 0
    failed_count = 0
    async for letter in store.letters(options.kind, options.name):
        if not _is_selected(letter, wanted, status):
            continue
        try:
            if letter.to.kind == SKIPPED_CALLS and action in ("retry", "return"):
                raise Unsuitable("it only reports a skipped call. Make that call yourself if need be, and use --drop")
            if not await store.replace_letter(letter, replacement_of(letter)):
                raise Unsuitable("its worker has handled or changed it meanwhile")
        except Unsuitable as problem:
            print_remark(f"zmqcluster: {short_id(letter)} was not {done}: {problem}")
            failed_count += 1
        else:
            _print(letter, readable_letter(letter, now_ms()), options, is_first=True, shows_values=True)
            done_count += 1
        if wanted != ALL:
            break
    if wanted != ALL and not done_count + failed_count:
        print_remark(f"zmqcluster: no message has the id {wanted!r}; it may have been handled")
        return FAILED
    print_remark(f"{done_count} message(s) {done}")
    return FAILED if failed_count else DONE


def _is_selected(letter: Letter, wanted: str, status: str) -> bool:
    """``wanted`` is the id of one letter, or ALL for each letter with this ``status``."""
    if wanted == ALL:
        return describe(letter).status == status
    return short_id(letter) == wanted


def _print(letter: Letter, fields: dict[str, Any], options: Options, *, is_first: bool, shows_values: bool) -> None:
    if options.json:
        print(to_json({"kind": letter.to.kind, "name": letter.to.name, **fields}))
        return
    if is_first:
        print_text(f"{letter.to.kind} {letter.to.name!r}")
    sender = "enqueue" if fields["sender"] is None else f"{letter.sender.kind} {letter.sender.name!r}"
    facts = [f"from {sender}", f"due {fields['due']}"]
    facts += [f"{name}: {fields[name]}" for name in ("attempts", "retry") if fields[name]]
    call = _call(fields) if shows_values else brief_call(fields["method"], fields["arguments"], fields["keywords"])
    if fields["is_undelivered"]:
        call = f"Undelivered({call})"
    print_text(f"  {fields['id']}  {fields['status']:8}  {call}  {', '.join(facts)}")
    if fields["problem"]:
        print_text(f"{'':16}{fields['problem']}")


def _call(fields: dict[str, Any]) -> str:
    parts = [json.dumps(value, ensure_ascii=False) for value in fields["arguments"] or ()]
    parts += [f"{name}={json.dumps(value, ensure_ascii=False)}" for name, value in (fields["keywords"] or {}).items()]
    text = ", ".join(parts)
    return f"{fields['method']}({text[:ARGUMENTS_LENGTH_MAX]}{'...' * (len(text) > ARGUMENTS_LENGTH_MAX)})"


MAIL = Command("list stored messages between workers; retry or drop parked ones", _configure, _perform)
