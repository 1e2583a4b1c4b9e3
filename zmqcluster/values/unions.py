"""The converter of a union. A value that fits a member stays as it is, and one that could be two classes is refused.

Several members may be tried, and each may contain the union again. So that the time stays linear, the outcome for each
part of a value is remembered until the outermost union has returned.
"""

import threading
from collections.abc import Iterable
from contextlib import suppress
from datetime import date, datetime
from enum import Enum
from itertools import groupby
from typing import Any

from zmqcluster.native.codec import TypeCheck, UnionCheck
from zmqcluster.native.json_number import Number
from zmqcluster.values.converter import BASIC, AnnotationReader, Converter, Misfit, Plan
from zmqcluster.values.hint import Hint
from zmqcluster.values.plain import CLASS, SentMember, SentObject, opened, opened_collection, plain_copy
from zmqcluster.values.records import RecordConverter
from zmqcluster.values.singles import EnumConverter, SingleConverter, UndefinedConverter


class _Outcomes(threading.local):
    # By the ids of a union and a value: the value, which keeps its id in use, and its result or Misfit.
    known: dict[tuple[int, int], tuple[Any, Any]] | None = None


_outcomes = _Outcomes()


def _is_unchanged(found: Any, value: Any) -> bool:
    if found is value:
        return True
    if type(value) is list and type(found) is list:
        return all(map(_is_unchanged, found, value, strict=False))
    if type(value) is dict and type(found) is dict:
        return all(map(_is_unchanged, found.items(), value.items(), strict=False))
    if type(value) is tuple and type(found) is tuple:
        return all(map(_is_unchanged, found, value, strict=False))
    return type(value) is Number and type(found) is float


class UnionConverter(Converter):
    def read(self, arguments: list[Hint], reader: AnnotationReader) -> None:
        members = [reader.converter(each) for each in arguments]
        last = self.rules.tried_last[::-1]
        self._members = sorted(members, key=lambda member: [member.cls in classes for classes in last])
        self.exact = frozenset(cls for member in members for cls in member.exact)
        self._records = {member.cls: member for member in members if type(member) is RecordConverter}
        self._days = [each for each in self._members if type(each) is SingleConverter and each.cls in (date, datetime)]
        # As in msgspec, only its tag tells one tagged Struct from another.
        tags = [getattr(getattr(cls, "__struct_config__", None), "tag_field", None) for cls in self._records]
        self._tag_of = {cls: tag for cls, tag in zip(self._records, tags, strict=True) if tag and tags.count(tag) > 1}

    def convert(self, value: Any) -> Any:
        if type(value) in self.exact:
            return value
        if type(value) in self._records:
            return self._records[type(value)].convert(value)
        if type(value) in BASIC or (type(value) is tuple and not value):  # one object may stand in many places
            return self._convert(value)
        if _outcomes.known is None:
            _outcomes.known = {}
            try:
                return self._convert(value)
            finally:
                _outcomes.known = None
        key = (id(self), id(value))
        if key not in _outcomes.known:
            try:
                _outcomes.known[key] = (value, self._convert(value))
            except Misfit as misfit:
                _outcomes.known[key] = (value, misfit)
        _, outcome = _outcomes.known[key]
        if isinstance(outcome, Misfit):
            raise Misfit(*outcome.args)
        return outcome

    def new_check(self) -> tuple[TypeCheck, Iterable[Converter]]:
        """A member with the class of the value comes first, unless another member has that class too."""
        classes = [member.cls for member in self._members]
        members = {each.cls: each for each in self._members if classes.count(each.cls) == 1}
        return UnionCheck(self.exact, members), members.values()

    def _convert(self, value: Any) -> Any:
        outer = opened(value)
        if type(outer) is Number and float in self.exact:
            return float(outer)
        distances = {member: member.distance(outer) for member in self._members}
        # A record that lacks all keys of a dict may take it with its defaults, so it is no way out for a faulty one.
        is_any_meant = any(distances[each] is not None and each.has_parts(outer) for each in self._members)
        ranks = {
            member: self._rank(member, outer, distance or 0)
            for member, distance in distances.items()
            if distance is not None or not is_any_meant
        }
        problems = []
        for _, members in groupby(sorted(ranks, key=ranks.__getitem__), ranks.__getitem__):
            found = []
            for member in members:
                try:
                    self._check_tag(member, outer)
                    found.append(member.convert(value))
                except Misfit as misfit:
                    problems.append(f"{misfit!s:.500}")
            if found:
                return self._choose(value, found)
        # A member that has failed within the value is the one that was meant.
        inner = [problem for problem in problems if problem.startswith((".", "["))]
        raise Misfit("; or ".join(dict.fromkeys(inner)) or "; or".join(dict.fromkeys(problems)))

    def _check_tag(self, member: Converter, outer: Any) -> None:
        tag = self._tag_of.get(member.cls)
        if tag is not None and type(outer) is dict and not {tag, CLASS} & set(map(opened, outer)):
            raise Misfit(f".{tag} is missing")

    def _rank(self, member: Converter, outer: Any, distance: int) -> tuple[bool, int]:
        """Return the sort key of a member. Those with the same key are tried together."""
        if self.rules.is_printed:
            return type(member) is UndefinedConverter, 0
        if type(outer) is SentMember:
            return type(member) is not EnumConverter, 0
        if type(outer) is SentObject:
            return type(member) is not RecordConverter, 0
        return member.cls is not type(outer) and type(outer) not in member.exact, distance

    def _choose(self, value: Any, found: list[Any]) -> Any:
        if len(found) == 1:
            return found[0]
        for each in found:
            if _is_unchanged(each, value):
                return each
        if self.rules.is_printed:
            names = sorted({type(each).__name__ for each in found})
            if type(value) is dict and CLASS not in value and len(names) > 1:
                raise Misfit(f' may be {" or ".join(names)}: name its class, as in {{"{CLASS}": "{names[0]}"}}')
            return found[0]
        names = sorted({type(each).__name__ for each in found if type(each) in self._records or isinstance(each, Enum)})
        if len(names) > 1:
            raise Misfit(f" is ambiguous: it may be {' or '.join(names)}")
        return found[0]

    def has_parts(self, outer: Any) -> bool:
        return any(member.has_parts(outer) for member in self._members)

    def prepare(self, value: Any, plan: Plan) -> Any:
        """Follow one member only. The parser still chooses among all of them."""
        outer = opened_collection(value)
        if type(outer) in (SentObject, SentMember) or self.names_class(outer):
            return super().prepare(value, plan)
        plan = plan._replace(is_in_union=True)
        if closest := self._closest(outer):
            if len(closest) > 1 and not plan.converts:  # another member may take a text as it is
                plan = plan._replace(decodes_bytes=False)
            return closest[0].prepare(value, plan)
        if len(self._days) > 1 and type(outer) is str and str not in self.exact and not plan.is_guarded:
            for day in self._days:  # pydantic takes a date for midnight, and midnight for a date
                with suppress(Misfit):
                    return day.convert(value)
        unchanged = plain_copy(value)
        if type(unchanged) not in self.exact:
            for member in self._members:
                found = member.prepare(value, plan)
                if type(found) is not type(unchanged):
                    return found
        return unchanged

    def _closest(self, outer: Any) -> list[Converter]:
        """Return the members that have the structure of an opened value, and match it best."""
        distances = {each: each.distance(outer) for each in self._members if each.has_parts(outer)}
        least = min((each for each in distances.values() if each is not None), default=None)
        return [member for member, distance in distances.items() if distance == least]
