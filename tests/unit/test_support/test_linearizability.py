"""The checker accepts what some order explains, and finds what none does."""

from tests.support.names.linearizability import UNKNOWN, Operation, find_violation, registry_model


def check(*operations: Operation) -> str | None:
    return find_violation(operations, registry_model, key=lambda each: each.argument[0])


def test_of_two_registrations_at_once_either_may_have_come_first() -> None:
    first = Operation("a", "register", ("x", "A"), 0, 5, False)
    second = Operation("b", "register", ("x", "B"), 1, 6, True)
    assert check(first, second) is None


def test_two_holders_are_found() -> None:
    first = Operation("a", "register", ("x", "A"), 0, 5, True)
    second = Operation("b", "register", ("x", "B"), 1, 6, True)
    assert "none of these can come next" in str(check(first, second))


def test_a_lookup_that_misses_an_earlier_registration_is_found() -> None:
    register = Operation("a", "register", ("x", "A"), 0, 1, True)
    assert check(register, Operation("b", "locate", ("x",), 2, 3, "A")) is None
    assert check(register, Operation("b", "locate", ("x",), 2, 3, None)) is not None


def test_an_operation_without_answer_may_have_had_its_effect_or_not() -> None:
    lost = Operation("a", "register", ("x", "A"), 0, None, UNKNOWN)
    for answer in ("A", None):
        assert check(lost, Operation("b", "locate", ("x",), 2, 3, answer)) is None


def test_a_name_has_the_next_holder_after_the_end_of_the_last_one() -> None:
    operations = [
        Operation("a", "register", ("x", "A"), 0, 1, True),
        Operation("world", "free", ("x", "A"), 2),
        Operation("b", "register", ("x", "B"), 3, 4, True),
    ]
    assert check(*operations) is None
    assert check(operations[0], operations[2]) is not None
