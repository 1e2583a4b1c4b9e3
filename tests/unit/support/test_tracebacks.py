"""The cached text of a traceback is that of the standard library."""

import traceback

import pytest

from zmqcluster.support.node_log import trace_of


def fail(values, key):
    return values[key] / values["other"]


def fail_again(values, key):
    try:
        return fail(values, key)
    except KeyError as error:
        raise ValueError(key) from error


@pytest.mark.parametrize("function", [fail, fail_again])
def test_repeated_failures_have_their_own_text_and_place(function):
    for values, key in [({}, "first"), ({}, "second"), ({"a": 1}, "a"), ({"a": 1, "other": 0}, "a")]:
        with pytest.raises((KeyError, ValueError, ZeroDivisionError)) as raised:
            function(values, key)
        raised.value.add_note(f"a note on {key}")
        assert trace_of(raised.value) == "".join(traceback.format_exception(raised.value))


def test_exception_that_was_never_raised():
    assert trace_of(KeyError("a")) == "KeyError: 'a'\n"
