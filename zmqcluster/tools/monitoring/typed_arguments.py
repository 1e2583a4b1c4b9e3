"""Arguments of the command line, converted by the annotations of the function that gets them.

    19.99 1.10  ──>  def correct(self, price: Decimal, edition: str)  ──>  Decimal("19.99"), "1.10"

The node converts them, because a command has none of the program's classes. An argument is read as JSON first, and as
the text that was typed if that does not fit, and last as a ``repr``. Without an annotation it is JSON if possible.
"""

import inspect
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Unpack

from zmqcluster.core import current_scheduler
from zmqcluster.errors import NoProcessError, NotExported
from zmqcluster.native.annotations import annotations_of, inner_classes, scope_of, signature
from zmqcluster.native.codec import encode_noted
from zmqcluster.runtime.current_node import node
from zmqcluster.support.shown_text import encodable
from zmqcluster.values.converter import Misfit
from zmqcluster.values.hint import Hint, field_hints
from zmqcluster.values.plain import plain_copy
from zmqcluster.values.reader import HintReader
from zmqcluster.values.rules import SHELL
from zmqcluster.values.text_forms import from_repr, parse_json


def _readings_of(text: str) -> list[Any]:
    """Return what an argument may mean, the preferred reading first."""
    value = parse_json(text)
    if not isinstance(value, str):
        return [value, text]
    if value == text and text.endswith((")", "]", "}")):  # the reply of a server, such as Decimal('1.5')
        with suppress(ValueError):
            return [text, from_repr(text)]
    return [value]


def typed_arguments(
    function: Any,
    owner: type[Any] | None,
    arguments: Sequence[str],
    keywords: Mapping[str, str],
    remark: Callable[[str], object] = lambda _: None,
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return the arguments with the types of their parameters. Those without a parameter are left to the call.

    Args:
        function: None if it is unknown.
        owner: the class of a method, whose first parameter gets no argument.
        remark: is told of each value that stays JSON, because the name of its type is not defined.
    Raises:
        Misfit: an argument does not fit. The text names its parameter.
    """
    parameters = _parameters(function)[0 if owner is None else 1 :]
    defined = inspect.unwrap(getattr(function, "func", function))  # ``func`` is that of a partial
    inner = {name: cls for each in reversed(getattr(owner, "__mro__", ())) for name, cls in inner_classes(each).items()}
    annotations, scope = annotations_of(defined), scope_of(defined, inner)

    def typed(argument: str, parameter: inspect.Parameter | None, name: str) -> Any:
        readings = _readings_of(argument)
        if parameter is not None and readings[0] is None and parameter.default is None:  # as in ``note: str = None``
            return None
        hint = Hint(Any if parameter is None else annotations.get(parameter.name, Any), scope)
        if parameter is not None and parameter.kind is parameter.VAR_KEYWORD:
            hint = _hint_of_keyword(hint, name)
        return _first_that_fits(readings, hint, name, remark)

    by_position = [each for each in parameters if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD)]
    by_position += [each for each in parameters if each.kind is each.VAR_POSITIONAL] * len(arguments)
    by_name = {each.name: each for each in parameters if each.kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY)}
    other_names = next((each for each in parameters if each.kind is each.VAR_KEYWORD), None)
    values = [typed(each, parameter, parameter.name) for each, parameter in zip(arguments, by_position, strict=False)]
    values += [typed(each, None, "an argument") for each in arguments[len(values) :]]
    return tuple(values), {name: typed(each, by_name.get(name, other_names), name) for name, each in keywords.items()}


def _first_that_fits(readings: list[Any], hint: Hint, name: str, remark: Callable[[str], object]) -> Any:
    """Return the first of ``readings`` that can be converted. Raises the Misfit of the first one."""

    def remark_on(value: Any, type_name: str) -> None:
        place = name if any(value is each for each in readings) else f"a part of {name}"
        remark(
            f"{place} is passed as {type(plain_copy(value)).__name__}, and not converted or checked: "
            f"its type {type_name} is not defined at run time. Import it outside of TYPE_CHECKING"
        )

    converter = HintReader(SHELL, remark_on).converter(hint)
    problems = []
    for reading in readings:
        try:
            return converter.convert(reading)
        except Misfit as misfit:
            problems.append(str(misfit))
        except RecursionError:
            problems.append(" is nested too deeply")
    raise Misfit(name + problems[0])


def _hint_of_keyword(hint: Hint, name: str) -> Hint:
    """Return the hint for one of ``**keywords``. With ``Unpack``, a TypedDict has one for each name."""
    origin, arguments = hint.split()
    if origin is not Unpack:
        return hint
    return field_hints(*arguments[0].split()).get(name, Hint(Any))


def _parameters(function: Any) -> list[inspect.Parameter]:
    try:
        return list(signature(function).parameters.values())
    except (TypeError, ValueError):  # it is unknown, or built in
        return []


def refusal(name: str, misfit: Misfit) -> dict[str, Any]:
    """Return the answer to a command whose arguments do not fit the function ``name``."""
    return {"problem": encodable(f"{name} was not called: {misfit}"), "is_misfit": True}


def encoded_arguments(
    server: str | None, name: str, arguments: Sequence[str], keywords: Mapping[str, str]
) -> dict[str, Any]:
    """Answer a command that is about to call a method of a registered server, or else to spawn a function.

    The values are encoded, so that the command can pass them on without their classes.
    """
    remarks: list[str] = []
    try:
        values, named = typed_arguments(*_function_of(server, name), arguments, keywords, remark=remarks.append)
        return {
            "arguments": [encode_noted(each)[0] for each in values],
            "keywords": {key: encode_noted(each)[0] for key, each in named.items()},
            "remarks": remarks,
        }
    except Misfit as misfit:
        return refusal(name, misfit)
    except Exception as error:  # such as for a value that cannot be sent
        return {"problem": encodable(f"{name} was not called: {type(error).__name__}: {error}")}


def _function_of(server: str | None, name: str) -> tuple[Any, type[Any] | None]:
    """Return the function and its class. If there is no such function, the request of the command reports that."""
    if server is None:
        try:
            return node().remote.function(name), None
        except NotExported:
            return None, None
    if (pid := current_scheduler().whereis(server)) is None:  # one that starts meanwhile would get the wrong types
        raise NoProcessError(server)
    cls = type(current_scheduler().server_of(pid))
    method = getattr(cls, name, None)
    return method if name in ("handle_call", "handle_cast") else getattr(method, "function", None), cls
