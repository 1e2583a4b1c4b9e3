"""Code that runs again replaces its servers, handlers and members, or warns once."""

import pytest

import zmqcluster as zc

calls = pytest.mark.parametrize("call", ["on(name, show)", "serve(name, show)", "consume('t', show, queue=name)"])


def cell(call, *names):
    return compile(f"def show(message): pass\nfor name in {names}: started = bus.{call}", "app.py", "exec")


@pytest.fixture
def bus(cluster):
    with zc.Bus("lab") as bus:
        yield bus


@calls
def test_cell_with_an_edited_topic_warns_once(bus, caplog, call):
    notebook = {"bus": bus}
    for name in ("first", "second", "third"):
        exec(cell(call, name), notebook)
    [warning] = caplog.messages
    assert "still runs" in warning and "first" in warning


@calls
def test_unchanged_cell_with_several_topics_is_quiet(bus, caplog, call):
    notebook = {"bus": bus}
    for _ in range(3):
        exec(cell(call, "first", "first", "second"), notebook)
    assert caplog.messages == []


@calls
@pytest.mark.parametrize("stops", [False, True])
def test_script_in_new_namespaces_warns_once_unless_it_stops_its_own(bus, caplog, call, stops):
    """Streamlit runs the same code object at each click."""
    script = cell(call, "first")
    for _ in range(3):
        namespace = {"bus": bus, "__file__": "app.py"}
        exec(script, namespace)
        if stops:
            namespace["started"].stop()
    assert ["st.cache_resource" in each for each in caplog.messages] == ([] if stops else [True])
