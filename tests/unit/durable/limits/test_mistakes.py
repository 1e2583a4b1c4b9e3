"""The public names of a limit, and its errors for typical mistakes."""

import pytest
from pydantic import TypeAdapter

import zmqcluster as zc

tokens = zc.Limit("mistaken-tokens", rate=(1000, 60.0))


async def test_status_can_be_the_response_model_of_an_endpoint(node):
    await zc.Supervisor.start_link([tokens])
    model = TypeAdapter(zc.LimitStatus)
    assert model.dump_python(await tokens.status(), mode="json")["settings"]["rate"] == [1000, 60.0]
    assert zc.LimitHolder.__name__ in model.json_schema()["$defs"]


async def test_limit_that_is_not_in_the_tree_is_named(node):
    with pytest.raises(zc.UsageError, match=r"no limit 'mistaken-tokens' runs on .* children of a supervisor"):
        await tokens.status()


async def test_cost_above_the_declared_rate_says_that_set_does_not_help(node):
    await zc.Supervisor.start_link([tokens])
    await tokens.set(rate=(5000, 60.0))
    with pytest.raises(zc.ConfigError, match=r"above the 1000 .* set\(\) does not raise"):
        tokens(cost=2000)
