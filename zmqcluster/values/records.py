"""The converter of a class of the program, with its subclasses. Another program's class of the same name is a copy.

An object is restored without its constructor, as by the codec, so its validation does not run again. A dict goes
through the class's parser, or else through its constructor.
"""

from collections.abc import Iterable
from contextlib import suppress
from decimal import Decimal
from typing import Any

from zmqcluster.native.codec import RecordCheck, TypeCheck
from zmqcluster.native.declarations import find_by_tag
from zmqcluster.native.message_types import MESSAGE_TYPES, MESSAGE_TYPES_BY_TAG
from zmqcluster.native.notes import warn_once
from zmqcluster.native.shapes.library_shape import CustomShape
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_shapes import construct, is_struct
from zmqcluster.native.shapes.shape import MISSING
from zmqcluster.values.containers import by_name
from zmqcluster.values.converter import AnnotationReader, Converter, Making, Misfit, Plan
from zmqcluster.values.hint import Hint
from zmqcluster.values.plain import CLASS, SentObject, bare_name, class_name, opened, opened_collection
from zmqcluster.values.record_layout import RecordLayout, is_record
from zmqcluster.values.singles import LiteralConverter

AS_SENT = Plan(is_record, names_members=False, converts=False).guarded()


def _wrapped_root(outer: Any) -> Any:
    """Return the value in ``{"root": value}``; MISSING for anything else."""
    if type(outer) is dict and len(outer) == 1:
        ((key, part),) = outer.items()
        if opened(key) == "root":
            return part
    return MISSING


class RecordConverter(Converter):
    def read(self, arguments: list[Hint], reader: AnnotationReader) -> None:
        cls = self.cls
        self._reader = reader
        self._arguments = arguments
        self._shape = getattr(MESSAGE_TYPES.get(cls), "shape", None)  # None for a base class without fields
        has_own_encoding = isinstance(self._shape, CustomShape) and not self.rules.is_printed
        self._has_fields = is_record(cls) and not has_own_encoding
        self._layout = RecordLayout(cls, arguments) if self._has_fields else RecordLayout(object, [])
        self._keeps_fields = is_model(cls) and cls.model_config.get("use_enum_values", False)
        self._subclasses: dict[type, Converter] = {}
        self._variants: dict[Making, RecordConverter] = {}
        self._other = reader.converter(Hint(Any))
        hints = self._layout.hints
        self._inputs = {name: reader.field_converter(hint, of_object=False) for name, hint in hints.items()}
        self.fields = {name: reader.field_converter(hint, of_object=True) for name, hint in hints.items()}

    def convert(self, value: Any) -> Any:
        if type(value) is self.cls:
            return self._checked(value)
        if self.cls in type(value).__mro__:
            return self._of_class(type(value)).convert(value)
        outer = opened_collection(value)
        if type(outer) is SentObject:
            cls = self._class_of(outer)
            return self._restored(outer) if cls is self.cls else self._of_class(cls).convert(value)
        if self.names_class(outer):
            return self._of_printed(outer)
        layout = self._layout
        if not layout.is_root and not self.has_parts(outer) and not layout.is_guarded:
            raise self.wrong(outer, f"a JSON object with the fields of {self.cls.__name__}")
        making = self._reader.making
        if making is Making.NEVER:
            raise Misfit(" needs a conversion")
        if layout.parser is None or (making is Making.WITHOUT_MSGSPEC and is_struct(self.cls)):
            return self._constructed(outer)
        try:
            return layout.parser.run(self, value)
        except Misfit:
            # msgspec lacks some of our types and forms. All its rules are known, so ``_constructed`` applies them.
            if is_struct(self.cls):
                with suppress(Misfit):
                    return self._variant(Making.WITHOUT_MSGSPEC).convert(value)
            raise

    def _of_class(self, cls: type[Any]) -> Converter:
        if cls is self.cls:
            return self
        if cls not in self._subclasses:
            self._subclasses[cls] = self._reader.fresh(self.rules, self._reader.making).converter(Hint(cls))
        return self._subclasses[cls]

    def _variant(self, making: Making) -> RecordConverter:
        if making not in self._variants:
            variant = RecordConverter(self.cls, self.rules)
            variant.read(self._arguments, self._reader.fresh(self.rules, making))
            self._variants[making] = variant
        return self._variants[making]

    # --- objects

    def new_check(self) -> tuple[TypeCheck, Iterable[Converter]]:
        return RecordCheck(self.cls, self.fields), self.fields.values()

    def _checked(self, value: Any) -> Any:
        for name, converter in self.fields.items():
            part = getattr(value, name, MISSING)
            if type(part) in converter.exact or part is MISSING:
                continue
            if converter.part(part, ".{}", name) is not part and not self._keeps_fields:
                raise Misfit(f".{name} needs a conversion")  # which the second attempt of bus/values.py makes
        return value

    def _class_of(self, sent: SentObject) -> Any:
        known = MESSAGE_TYPES_BY_TAG.get(sent.tag)
        if known is not None and self.cls in known.cls.__mro__:
            return known.cls
        name = class_name(sent.tag)
        if name is None and self.fields.keys() & sent.parts.keys():
            return self.cls
        classes = [self.cls]
        while classes:
            cls = classes.pop()  # the newest definition first
            if bare_name(cls.__name__) == name:
                return cls
            classes += type.__subclasses__(cls)
        raise self.wrong(sent, f"a {self.cls.__name__}")

    def _restored(self, sent: SentObject) -> Any:
        if self._shape is None:
            raise self.wrong(sent, "a subclass", f"a subclass of {self.cls.__name__}")
        parts = {name: self.fields.get(name, self._other).part(part, ".{}", name) for name, part in sent.parts.items()}
        return self.made(self._shape.by_name, parts)

    def _of_printed(self, value: dict[str, Any]) -> Any:
        """Convert a dict that names its class by its tag, or the annotated class also by its name."""
        tag = value[CLASS]
        cls = self.cls
        if tag != cls.__name__:
            found = find_by_tag(tag) if isinstance(tag, str) else None
            if found is None or cls not in found.cls.__mro__:
                raise self.wrong(value, f"a {cls.__name__}")
            cls = found.cls
        return self._of_class(cls).convert({name: part for name, part in value.items() if name != CLASS})

    # --- dicts

    def _constructed(self, outer: Any) -> Any:
        layout = self._layout
        is_dict = isinstance(outer, dict | frozendict)
        if is_dict:
            given = layout.uncrossed(by_name(outer))
        else:
            names = layout.positions or []
            if len(outer) > len(names):
                raise Misfit(f" must have at most {len(names)} items, not {len(outer)}")
            given = dict(zip(names, outer, strict=False))
        if self._has_other_tag(given):
            raise Misfit(f" does not have the tag of {self.cls.__name__}")
        unknown = self._unknown_keys(given)
        if unknown and not layout.ignores_unknown:
            raise self._no_field(unknown)
        if unknown and len(unknown) == len(given):
            raise Misfit(f" has none of the fields of {self.cls.__name__}: {', '.join(self.fields)}")
        parts = {layout.names[key]: part for key, part in given.items() if key in layout.names}
        fields = {}
        for name, part in parts.items():
            if name in layout.converters:
                fields[name] = self._prepared(name, part, AS_SENT)
            else:
                fields[name] = self._inputs[name].part(part, ".{}", name)
        if layout.converters:
            value = self._constructed_by_attrs(fields, parts)
        else:
            value = self.made(construct, self.cls, fields)
        self._warn_of_dropped(unknown)
        return value

    def _constructed_by_attrs(self, fields: dict[str, Any], parts: dict[str, Any]) -> Any:
        """A converter gets the plain value. Only if it cannot make the annotated type of that, it gets ours."""
        names = fields.keys() & self._layout.converters.keys()
        with suppress(Exception):  # the second call raises it again, unless a conversion was missing
            value = construct(self.cls, fields)
            if all(self._is_converted(name, fields[name], getattr(value, name)) for name in names):
                return value
        for name in names:
            if self._needs_conversion(name, parts[name]):
                with suppress(Misfit):
                    fields[name] = self._inputs[name].convert(parts[name])
        return self.made(construct, self.cls, fields)

    def _needs_conversion(self, name: str, part: Any) -> bool:
        convert = self._layout.converters[name]
        if not callable(convert):  # an attrs.Converter, which may need the object
            return False
        try:
            given = self._other.convert(part)
            return not self._is_converted(name, given, convert(given))
        except (TypeError, AttributeError):  # it does not know this form
            return True
        except Exception:  # it has refused the value. An enum refuses the names of its members, though
            return convert is self.fields[name].cls

    def _is_converted(self, name: str, given: Any, result: Any) -> bool:
        """``Decimal(19.99)`` is 19.98999..., which is not the number that was sent."""
        if type(given) is float and type(result) is Decimal and result == given and result != Decimal(repr(given)):
            return False
        return self._fits(name, result)

    def _fits(self, name: str, part: Any) -> bool:
        try:
            return self._variant(Making.NEVER).fields[name].convert(part) is part
        except Misfit:
            return False

    def _unknown_keys(self, given: dict[str, Any]) -> set[str]:
        layout = self._layout
        unknown = given.keys() - layout.names.keys() - layout.paths
        if unknown and not (self.rules.drops_unknown_keys or layout.takes_unknown):  # it may be misspelt
            raise self._no_field(unknown)
        return unknown

    def _no_field(self, unknown: set[str]) -> Misfit:
        return Misfit(f": {self.cls.__name__} has no field {min(unknown)!r:.80}")

    def _warn_of_dropped(self, unknown: set[str]) -> None:
        if unknown and self._layout.ignores_unknown:
            name = self.cls.__qualname__
            warn_once(f"{name} lacks these keys of a dict, which are dropped: {sorted(unknown)!r:.200}")

    def _has_other_tag(self, given: dict[Any, Any]) -> bool:
        if self._layout.tag is None:
            return False
        key, tag = self._layout.tag
        found = opened(given.get(key, tag))
        return type(found) is not type(tag) or found != tag

    def has_parts(self, outer: Any) -> bool:
        layout = self._layout
        if layout.is_root:
            return self._inputs["root"].has_parts(outer) or _wrapped_root(outer) is not MISSING
        if layout.positions is not None and type(outer) in (list, tuple):
            return True
        return self._has_fields and isinstance(outer, dict | frozendict)

    def prepare(self, value: Any, plan: Plan) -> Any:
        if self.cls in type(value).__mro__:  # a parser does not look into an object
            return self.convert(value)
        layout = self._layout
        outer = opened(value)
        has_other_code = layout.converters or (layout.parser is not None and not is_struct(self.cls))
        if plan.made_by_others is not None and has_other_code and (layout.is_guarded or self.has_parts(outer)):
            return self.convert_once(value, plan.made_by_others)
        if plan.converts and not plan.knows(self.cls):
            try:
                return self.convert(value)
            except Misfit:
                if self.has_parts(outer) and not plan.is_in_union:  # the parser would only ask for an instance
                    raise
            plan = plan._replace(converts=False)
        if layout.is_root and type(outer) is not SentObject:
            root = self._root_of(outer)
            return self._prepared("root", value if root is outer else root, plan, step="")
        return super().prepare(value, plan)

    def is_planned(self, outer: Any, plan: Plan) -> bool:
        return False

    def _root_of(self, outer: Any) -> Any:
        """Return the value of a RootModel that has the form in which the gateway sends it; else ``outer``."""
        part = _wrapped_root(outer)
        converter = self._inputs["root"]
        if part is MISSING or (converter.has_parts(outer) and not converter.has_parts(opened(part))):
            return outer
        if not self._could_be_root(outer):
            return part
        if self._could_be_root(part):
            raise Misfit(f' is ambiguous: "root" may be the field of {self.cls.__name__}, or a key of its dict')
        return outer

    def _could_be_root(self, value: Any) -> bool:
        """It makes no records, which could ask this again at each level."""
        try:
            self._variant(Making.NEVER).fields["root"].convert(value)
        except Misfit:
            return False
        return True

    def prepare_parts(self, outer: Any, plan: Plan) -> Any:
        layout = self._layout
        if not isinstance(outer, dict | frozendict):
            names = [*(layout.positions or ()), *[""] * len(outer)]
            return type(outer)(self._prepared(name, part, plan) for name, part in zip(names, outer, strict=False))
        given = layout.uncrossed(by_name(outer))
        unknown = self._unknown_keys(given)
        if not (plan.is_guarded or layout.is_guarded):
            self._warn_of_dropped(unknown)
        parts = {key: self._prepared(layout.names.get(key, ""), part, plan) for key, part in given.items()}
        return layout.with_aliases(parts)

    def _prepared(self, name: str, part: Any, plan: Plan, step: str = ".{}") -> Any:
        converter = self._inputs.get(name, self._other)
        plan = self._plan_of_fields(plan)
        if name not in self._layout.guarded_fields:
            return converter.part(part, step, name, plan)
        try:
            return self._layout.guarded_fields[name].prepare(converter, part, plan)
        except Misfit as misfit:
            raise Misfit(f"{step.format(name)}{misfit}") from None

    def _plan_of_fields(self, plan: Plan) -> Plan:
        layout = self._layout
        if layout.parser is not None:
            plan = plan._replace(knows=layout.parser.knows, keeps_objects=is_model(self.cls))
        tries_hex = layout.bytes_encoding == "hex" and not plan.converts  # most texts in hex are also Base64
        if tries_hex or (layout.bytes_encoding == "utf8" and not self.rules.is_printed):
            plan = plan._replace(decodes_bytes=False)
        return plan.guarded() if layout.is_guarded else plan

    def distance(self, outer: Any) -> int | None:
        layout = self._layout
        if type(outer) is not dict or layout.is_root or self.names_class(outer):
            return 0
        given = {key if type(key := opened(each)) is str else "": part for each, part in outer.items()}
        unknown = given.keys() - layout.names.keys() - layout.paths
        if not layout.is_guarded and not self._is_meant(given, unknown):
            return None
        # A key that the class takes itself is closer than the name of a field in place of its alias.
        return len(unknown) + len(given.keys() - layout.keys.keys() - layout.paths)

    def _is_meant(self, given: dict[str, Any], unknown: set[str]) -> bool:
        layout = self._layout
        if self._has_other_tag(given) or (given and len(unknown) == len(given) and not layout.takes_unknown):
            return False
        parts = {layout.names[key]: part for key, part in given.items() if key in layout.names}
        try:
            for name in parts.keys() - layout.guarded_fields.keys():
                if type(self._inputs[name]) is LiteralConverter:
                    self._inputs[name].convert(parts[name])
        except Misfit:
            return False
        return layout.required <= parts.keys()
