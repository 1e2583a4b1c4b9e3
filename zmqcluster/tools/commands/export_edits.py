"""Edits of an export: the differences between the readable parts of a line and its encoded ones.

Rule: an edit is applied or refused. An attribute that JSON holds exactly takes its value from the file. Everything else
must be as it was exported, down to its type: 1, 1.0 and true differ. Only the order of a set is free, because it
differs between processes, and that of the names in a JSON object.
"""

import json
import re
from typing import Any

from zmqcluster.core import encode
from zmqcluster.durable.state.state_format import noted_entries, with_entries
from zmqcluster.otp.server.job_info import LATER
from zmqcluster.tools.commands.readable_rows import ReadableRows
from zmqcluster.tools.monitoring.readable_state import KeyText, is_internal, readable_state, shown

STRING = r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*\""""
TOKEN = re.compile(rf"{STRING}|, |\w+|.", re.DOTALL)  # of a ``repr``
IN_HANDLER = "Undo the edit, and make the change in a handler or in code_change"


def with_edits(encoded: bytes, found: Any) -> bytes:
    """Return a state with the edits of ``found``, its readable form. Raises ValueError if one cannot be applied."""
    if not isinstance(found, dict):
        raise ValueError("its state has no attributes by name")
    entries, exported = noted_entries(encoded), readable_state(encoded) | ReadableRows(encoded).summaries()
    if not any(map(is_internal, found)):  # only the exports of release 0.1.0 show them
        exported = {name: value for name, value in exported.items() if not is_internal(name)}
    changed, removed = {}, []
    for name in found | exported:
        is_attribute = not is_internal(name) and (name in entries or name not in exported)
        if is_attribute and name not in found:
            removed.append(name)
        elif is_attribute and (name not in entries or encode(shown(exported[name])) == entries[name]):
            if encode(found[name]) != entries.get(name):
                changed[name] = found[name]
        elif (path := _difference(_only(name, found), _only(name, exported))) is not None:
            why = "holds a value that JSON does not have" if is_attribute else "is no plain attribute"
            raise ValueError(f"its state was edited at {path:.200}, and {name!r} {why}. {IN_HANDLER}")
    if (changed or removed) and exported.keys() == entries.keys() and encode(shown(exported)) == encoded:
        raise ValueError("its state was edited, or encoded was: no export has both for this state. Remove one of them")
    return with_entries(encoded, changed, tuple(removed))


def check_unedited(what: str, found: Any, exported: Any, advice: str) -> None:
    """Raise ValueError unless ``found`` is the JSON of ``exported``, which is a readable value."""
    if (path := _difference(found, exported)) is not None:
        raise ValueError(f"its {what} was edited{path and ' at '}{path:.200}, which an import cannot apply. {advice}")


def _only(name: str, fields: dict[str, Any]) -> dict[str, Any]:
    return {name: fields[name]} if name in fields else {}


def _difference(found: Any, exported: Any) -> str | None:
    """Return the path of the first edit, such as ``['cart'][0]``; None if there is none."""
    if isinstance(exported, dict) and isinstance(found, dict):
        values = {key if isinstance(key, str) else json.dumps(key): value for key, value in exported.items()}
        names = {_sorted_sets(key): key for key in values if type(key) is KeyText and key not in found}
        keys = {name: name if name in values else names.pop(_sorted_sets(name), None) for name in found}
        if odd := [name for name, key in keys.items() if key is None] or sorted(values.keys() - keys.values()):
            return f"[{odd[0]!r}]"
        pairs = [(name, found[name], values[key]) for name, key in keys.items() if key is not None]
    elif isinstance(exported, list | tuple) and isinstance(found, list) and len(found) == len(exported):
        pairs = list(zip(range(len(found)), found, exported, strict=True))
    else:
        return None if _is_same(found, exported) else ""
    for place, found_part, exported_part in pairs:
        if (path := _difference(found_part, exported_part)) is not None:
            return f"[{place!r}]{path}"
    return None


def _is_same(found: Any, exported: Any) -> bool:
    text = shown(exported)
    if repr(found) == repr(text):
        return True
    # Only a ``repr`` can have a set in it: that of the set itself, or of one of our own classes.
    return type(found) is str and text == repr(exported) and _sorted_sets(found) in map(_sorted_sets, _forms_of(text))


def _forms_of(text: str) -> list[str]:
    """Return a ``repr`` as this release and earlier ones write it: their JobInfo lacks its last fields."""
    forms = [text]
    for name, default in reversed(LATER.items()) if "JobInfo(" in text else ():
        forms.append(forms[-1].replace(f", {name}={default!r})", ")"))
    return forms


def _sorted_sets(text: str) -> str:
    """Return a ``repr`` with the elements of each pair of braces sorted."""
    groups = [[""]]  # the open brackets, each with its elements so far
    for token in TOKEN.findall(text):
        if token == ", ":
            groups[-1].append("")
        elif token in "([{":
            groups[-1][-1] += token
            groups.append([""])
        elif token in ")]}" and len(groups) > 1:
            elements = groups.pop()
            groups[-1][-1] += ", ".join(sorted(elements) if token == "}" else elements) + token
        else:
            groups[-1][-1] += token
    return "".join(", ".join(elements) for elements in groups)
