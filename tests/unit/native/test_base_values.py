"""A Bus sends a subclass of str, dict or list as its base, unless content would be lost."""

from collections import OrderedDict

import pytest

import zmqcluster as zc
from zmqcluster.bus.values import encode_value


class Html(str):
    def __str__(self):
        return self


class Translated(str):
    def __str__(self):
        return "Hallo"


class Rows(list):
    pass


class LazyRows(list):
    def __iter__(self):
        yield 1


class Page(list):
    def __init__(self):
        self.total = 7


class SlottedPage(Page):
    __slots__ = ("total",)


class Serialized(Page):
    def __reduce__(self):
        return list, (list(self),)


class Settings(dict):
    def __init__(self, **items):
        super().__init__(items)
        self.__dict__ = self


class Recent(OrderedDict):
    pass


def test_subclasses_arrive_as_their_base(node):
    with zc.Bus("f") as bus, bus.subscribe("t") as messages:
        bus.publish("t", Settings(rows=Rows([{Html("key"): Html("<b>ü")}, Rows(), Html(), Serialized()])))
        assert zc.encode(messages.get().value) == zc.encode({"rows": [{"key": "<b>ü"}, [], "", []]})
        bus.serve("type", lambda value: Html(type(value).__name__))
        assert bus.request("type", Rows()) == "list"


def test_order_is_that_of_the_subclass():
    recent = Recent(a=1, b=2)
    recent.move_to_end("a")
    assert encode_value(recent) == encode_value({"b": 2, "a": 1})


@pytest.mark.parametrize(
    ("cls", "cause"),
    [(Page, "'total'"), (SlottedPage, "'total'"), (LazyRows, "other content"), (Translated, "other content")],
)
def test_value_with_further_content_is_refused_with_its_path(cls, cause):
    with pytest.raises(zc.EncodeError, match=cause) as raised:
        encode_value(Settings(rows=Rows([1, cls()])))
    assert "message[<key at index 0>][1]" in str(raised.value)


def test_subclass_that_contains_itself_is_refused():
    rows = Rows()
    rows.append(rows)
    with pytest.raises(zc.EncodeError, match="contains itself"):
        encode_value(rows)


def test_only_a_bus_changes_the_type():
    encode_value(Html("a"))
    with pytest.raises(zc.EncodeError, match="join"):
        zc.encode(Html("a"))
    assert type("".join(Html("a"))) is str


@pytest.mark.parametrize(("module", "name"), [("django.utils.safestring", "SafeString"), ("markupsafe", "Markup")])
def test_rendered_template_is_sent(module, name):
    assert encode_value(getattr(pytest.importorskip(module), name)("<b>")) == encode_value("<b>")


@pytest.mark.parametrize(("package", "name"), [("django.utils", "MultiValueDict"), ("werkzeug", "MultiDict")])
def test_form_gets_advice_that_keeps_all_its_values(package, name):
    form = getattr(pytest.importorskip(f"{package}.datastructures"), name)({"size": ["S", "M"]})
    with pytest.raises(zc.EncodeError, match=r"dict\(...\) of its lists"):
        encode_value(form)
    assert zc.decode(encode_value(dict(form.lists()))) == {"size": ["S", "M"]}
