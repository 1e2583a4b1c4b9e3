"""Agents of the real Pydantic AI in jobs, in virtual time. The prompt names the tools that the model calls."""

import asyncio
import gc
import json
import uuid
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from importlib import metadata

import pydantic_ai as ai
import pytest
from pydantic_ai.capabilities import AbstractCapability, HandleDeferredToolCalls, ModelFallback
from pydantic_ai.exceptions import ModelHTTPError, ModelRateLimitError
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

import zmqcluster as zc
from tests.life_events.life import HOSTS, TIMING
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.pydantic_ai import JobDurability, idle_runs, steps
from zmqcluster.testing import SimulatedStore, Simulation, check_jobs

SECRET = "sk-0123456789abcdefghijklmn"
CALLS, FAILURES, RELEASE = [], [], {}
models = zc.Limit("agents-models", running=2, running_per_group=1)


class Desk(zc.GenServer, durable="agent desks"):
    @zc.job
    async def work(desk):
        return await RELEASE["job"]()

    @zc.call
    async def ask(self):
        return (await ai.Agent("test", name="plain", capabilities=[JobDurability()]).run("hello")).output


desks = zc.Workers(Desk)


async def effect(name, duration_s=1):
    CALLS.append((zc.step_key(), name))
    await asyncio.sleep(duration_s)
    return name


async def respond(messages, info):
    await effect("request")
    if FAILURES:
        raise FAILURES.pop(0)
    words = " ".join(str(part.content) for part in messages[-1].parts).split()
    calls = [ai.ToolCallPart(word[1:], {}) for word in words if word.startswith("/")]
    return ai.ModelResponse(calls or [ai.TextPart(" ".join(words).upper())])


async def stream(messages, info):
    for index, part in enumerate((await respond(messages, info)).parts):
        if isinstance(part, ai.ToolCallPart):
            yield {index: DeltaToolCall(part.tool_name, json.dumps(part.args))}
        else:
            for letter in part.content:
                yield letter
                await asyncio.sleep(1)


async def slow():
    return await effect("slow", 20)


def quick():
    CALLS.append((zc.step_key(), "quick"))
    return "quick"


def agent_with(*tools, name="support", others=(), **options):
    model = FunctionModel(respond, stream_function=stream)
    return ai.Agent(model, name=name, tools=tools, capabilities=[*others, JobDurability(**options)])


async def output(agent, prompt, **keywords):
    return (await agent.run(prompt, **keywords)).output


def is_in_memory():
    return any(each.active for attempt, each in steps.RUNS.items() if attempt.writer is current_writer())


def called():
    return [name for _, name in CALLS]


@pytest.fixture(autouse=True)
def forget_calls():
    CALLS.clear()
    FAILURES.clear()


@pytest.fixture(autouse=True)
def changed_frames(monkeypatch, caplog):
    """Each test checks the library's frames anew, and fails if they are reported as changed."""
    monkeypatch.setattr(idle_runs.IdleRuns, "has_checked_frames", False)
    yield
    assert [each.message for each in caplog.get_records("call") if "which is different in" in each.getMessage()] == []


class Job:
    """One job, whose code a deploy replaces. A deploy gives running steps 5 s."""

    async def start(self, body, then_s=0):
        RELEASE["job"] = body
        self.tree, self.work = await zc.Supervisor.start_link([models, desks]), desks["ada"].work
        self.id = await self.work.start()
        await asyncio.sleep(then_s)

    async def deploy(self, body=None, then_s=0):
        await zc.stop(self.tree)
        RELEASE["job"] = body or RELEASE["job"]
        self.tree = await zc.Supervisor.start_link([models, desks])
        await asyncio.sleep(then_s)

    async def result(self):
        return await self.work.result(self.id, timeout_s=50)

    async def info(self):
        return (await self.work.list())[0]


@pytest.fixture
def job(node):
    return Job()


def test_a_kill_at_any_boundary_repeats_no_finished_step():
    inner = agent_with(name="inner", limit=models)

    async def delegate():
        return await output(inner, "nested")

    outer = agent_with(quick, slow, ai.Tool(delegate, durable=False), limit=models)
    repeated = []

    async def body():
        return [await output(outer, each, run_id=str(uuid.uuid4())) for each in ("/quick /delegate", "again")]

    async def scenario():
        CALLS.clear()
        result = await desks["ada"].work.result(await desks["ada"].work.start())
        repeated.append(len(CALLS) - len(dict(CALLS)))
        return result, sorted(dict(CALLS).values())

    RELEASE["job"] = body
    assert check_jobs(scenario, desks, models) == (["QUICK NESTED", "AGAIN"], ["quick", *["request"] * 4])
    assert {*repeated} == {0, 1}
    gc.collect()  # what the killed nodes have left raises nothing


@pytest.mark.parametrize("after_ms", [500, 2500])
def test_a_partition_keeps_one_history_for_each_job(after_ms):
    agent, keys = agent_with(quick, slow, limit=models), "abcd"
    RELEASE["job"] = lambda: output(agent, "/quick /slow")
    with Simulation(nodes=HOSTS, timing=TIMING, store=SimulatedStore(latency_s=0.005)) as cluster:
        for host in HOSTS:
            cluster.start(host, type("Program", (zc.Supervisor,), {"children": [models, desks]}))
        cluster.run_ms(1000)
        ids = {key: cluster.run_on("a", desks[key].work.start) for key in keys}
        cluster.run_ms(after_ms)
        cluster.cut(["a"], ["b"])
        cluster.run_ms(30_000)
        cluster.heal()
        for key in keys:
            assert cluster.run_on("a", partial(desks[key].work.result, ids[key]), 120_000) == "QUICK SLOW"
    assert sorted(dict(CALLS).values()) == sorted(["request", "quick", "slow", "request"] * len(keys))


async def test_a_deploy_adds_a_tool_and_changes_the_model(job):
    await job.start(lambda: output(agent_with(quick, slow), "/slow /quick /quick"), 3)
    assert sorted(called()) == ["quick", "quick", "request", "slow"]
    added = agent_with(ai.Tool(quick, name="added"), slow, quick, models={"new": FunctionModel(respond)})
    await job.deploy(lambda: output(added, "/slow /quick /quick", model="new", instructions="Be brief."))
    assert await job.result() == "SLOW QUICK QUICK"
    assert called()[4:] == ["slow", "request"] and CALLS[4] in CALLS[:4]


async def answer_and_wait(agent, prompt):
    answer = await output(agent, prompt)
    await zc.wait("go")
    return answer


async def test_stored_names_of_steps(job):
    async def body():
        await ai.Agent("test", tools=[quick], capabilities=[JobDurability(name="a")]).run("hello")
        return [*steps.current_steps().open.names]

    await job.start(body)
    tool = "a 1: tool quick 1 pyd_ai_tool_call_id__quick"
    assert await job.result() == ["a 1", "a 1: request 1", tool, "a 1: request 2"]


@pytest.mark.parametrize(("tool", "prompt"), [(quick, "another prompt"), (slow, "/quick")])
async def test_another_prompt_or_a_removed_tool_holds_the_job(job, tool, prompt):
    await job.start(lambda: answer_and_wait(agent_with(quick), "/quick"), 5)
    await job.deploy(lambda: answer_and_wait(agent_with(tool), prompt))
    assert await job.work.signal("go", None)
    await asyncio.sleep(1)
    assert (await job.info()).status == "waiting"
    await job.work.accept()
    assert await job.work.result(job.id) == "QUICK"
    assert called() == ["request", "quick", "request"]


@pytest.mark.parametrize("is_accepted", [False, True])
async def test_a_renamed_agent_holds_the_job(job, is_accepted):
    await job.start(lambda: output(agent_with(quick, slow), "/quick /slow"), 3)
    await job.deploy(lambda: output(agent_with(quick, slow, name="help"), "/quick /slow"), 10)
    assert "JobDurability(name='support')" in (await job.info()).problem and len(CALLS) == 3
    await (job.work.accept() if is_accepted else job.deploy(lambda: output(agent_with(quick, slow), "/quick /slow")))
    await asyncio.sleep(60)  # for so long the job may still ask for the former steps
    assert (await job.result(), called().count("quick")) == ("QUICK SLOW", 1 + is_accepted)


async def ignore(context, events):
    async for _ in events:
        pass


async def delegate_with_limit(context: ai.RunContext):
    return await output(agent_with(name="inner", limit=models), "quick", usage=context.usage)


QUEUED = {
    "request": lambda: agent_with(quick, limit=models),
    "stream": lambda: agent_with(quick, limit=models, event_stream_handler=ignore),
    "tool": lambda: agent_with(ai.Tool(quick, metadata={"zmqcluster": {"limit": models}})),
    "nested": lambda: agent_with(ai.Tool(delegate_with_limit, name="quick", durable=False)),
}


@pytest.mark.parametrize("where", QUEUED)
async def test_runs_that_wait_for_permits_leave_the_memory(job, where):
    async def body():
        await zc.step("pause", lambda: models.set(running=0))
        return await asyncio.gather(*(output(QUEUED[where](), f"/quick {each}") for each in "ab"))

    await job.start(body, 10)
    assert not is_in_memory()
    await models.reset()
    assert (await job.result(), len(CALLS)) == (["QUICK", "QUICK"], 6)


async def test_frames_without_a_run_are_reported_once(job, monkeypatch, caplog):
    monkeypatch.setattr(idle_runs, "AgentRun", type("Renamed", (), {}))

    async def body():
        await zc.step("pause", lambda: models.set(running=0))
        return await output(QUEUED["tool"](), "/quick")

    await job.start(body, 10)
    assert is_in_memory()
    await models.reset()
    assert await job.result() == "QUICK"
    [report] = [each for each in caplog.messages if "AgentRun" in each]
    assert f"pydantic-ai-slim {metadata.version('pydantic-ai-slim')}" in report
    caplog.clear()


@pytest.mark.parametrize("cause", ["job", "run", "tool", "hook", "sibling"])
async def test_a_timer_beside_a_wait_keeps_the_run_in_memory(job, cause):
    timeouts = {cause: 100}

    async def confirm():
        await zc.wait("never")

    async def sibling():
        await asyncio.sleep(100)
        raise TimeoutError

    class Hook(AbstractCapability):
        async def wrap_node_run(self, ctx, *, node, handler):
            async with asyncio.timeout(timeouts.get("hook")):
                return await handler(node)

    async def body():
        tools = ai.Tool(confirm, durable=False, timeout=timeouts.get("tool")), ai.Tool(sibling, durable=False)
        prompt = "/confirm /sibling" if cause == "sibling" else "/confirm"
        with suppress(TimeoutError):
            async with asyncio.timeout(timeouts.get("job")):
                await agent_with(*tools, others=[Hook()]).run(prompt, timeout=timeouts.get("run"))
        return zc.current_job().attempt

    await job.start(body, 90)
    assert await job.result() == 1


async def test_runs_that_begin_in_another_order_keep_their_answers(job):
    def tenant(context: ai.RunContext):
        return context.deps

    agent, asked = agent_with(tenant), [("a", None), ("b", None), ("/tenant", "c"), ("/tenant", "d")]

    async def body():
        answers = await asyncio.gather(*(output(agent, prompt, deps=deps) for prompt, deps in asked))
        asked.reverse()
        await zc.sleep("ends the attempt", 100)
        return answers

    await job.start(body, 100)
    assert (await job.result(), len(CALLS)) == (["D", "C", "B", "A"], 6)


@dataclass
class Basket:
    client: object = field(default_factory=object)
    api_key: str = SECRET
    items: list[str] = field(default_factory=list)


def add(context: ai.RunContext):
    context.deps.items.append("tea")
    return "added"


@pytest.mark.parametrize("tools", ["/add", "/add /add /quick"])
async def test_a_resumed_job_has_what_tools_have_changed_in_the_deps(job, tools):
    async def body():
        basket = Basket()
        await output(agent_with(add, quick), tools, deps=basket)
        await zc.sleep("ends the attempt", 100)
        return basket.items, zc.current_job().attempt

    await job.start(body, 100)
    assert await job.result() == (["tea"] * tools.count("/add"), 2)


async def test_a_job_waits_for_approval_between_two_runs(job):
    agent = agent_with(ai.Tool(quick, requires_approval=True))

    async def body():
        first = await agent.run("/quick", output_type=[str, ai.DeferredToolRequests])
        results = first.output.build_results(approve_all=await zc.wait("approval"))
        answer = await output(agent, None, message_history=first.all_messages(), deferred_tool_results=results)
        return answer, zc.current_job().attempt

    await job.start(body, 100)
    assert called() == ["request"] and await job.work.signal("approval", True)
    assert (await job.result(), called()) == (("QUICK", 2), ["request", "quick", "request"])


@pytest.mark.parametrize("is_approved", [True, False])
async def test_a_resume_token_is_a_signal_and_survives_a_deploy(job, is_approved):
    asked = []

    async def ask(context, requests, token):
        asked.append((token, {"approvals": {each.tool_call_id: True for each in requests.approvals}}))

    handler = HandleDeferredToolCalls(ask, timeout=timedelta(seconds=120))
    await job.start(lambda: output(agent_with(ai.Tool(quick, requires_approval=True), others=[handler]), "/quick"), 90)
    assert not is_in_memory()
    await job.deploy(then_s=10)
    if is_approved:
        assert await job.work.signal(*asked[0])
    assert (await job.result()).startswith("QUICK" if is_approved else "NO DECISION")
    assert (len(asked), len(CALLS)) == (1, 2 + is_approved)


async def test_a_tool_that_is_no_step_may_wait(job):
    async def confirm():
        return await zc.wait("approval")

    await job.start(lambda: output(agent_with(ai.Tool(confirm, durable=False)), "/confirm"), 90)
    await job.deploy(then_s=10)
    assert await job.work.signal("approval", "yes")
    assert (await job.result(), len(CALLS)) == ("YES", 2)


@pytest.mark.parametrize(("tenants", "running"), [("aaaa", 1), ("abcd", 2)])
async def test_a_limit_bounds_the_requests(job, tenants, running):
    agent = agent_with(limit=lambda context: models(group=context.deps))
    await job.start(lambda: asyncio.gather(*(output(agent, each, deps=each) for each in tenants)), 0.9)
    assert len(CALLS) == running
    assert await job.result() == [*tenants.upper()]


@pytest.mark.parametrize(("status", "tries"), [(429, 3), (503, 3), (401, 1)])
async def test_transient_errors_are_retried_and_a_failed_job_continues(job, status, tries):
    await job.start(lambda: output(agent_with(slow, retries=2), "/slow"), 3)
    FAILURES.extend(ModelHTTPError(status, "model") for _ in range(tries))
    with pytest.raises(zc.JobFailed, match=str(status)):
        await job.result()
    assert await job.work.retry(job.id)
    assert (await job.result(), called()) == ("SLOW", ["request", "slow", *["request"] * (tries + 1)])


@pytest.mark.parametrize(("backoff", "delay_s"), [(None, 150), (lambda *_: 30, 30)])
async def test_a_retry_waits_as_the_provider_or_backoff_asks(job, backoff, delay_s):
    FAILURES.append(ModelHTTPError(429, "model", headers={"Retry-After": "150"}))
    await job.start(lambda: output(agent_with(retries=1, backoff=backoff), "hello"))
    await asyncio.sleep(delay_s - 5)
    assert called() == ["request"]
    await asyncio.sleep(10)
    assert called() == ["request", "request"]


async def test_a_job_whose_tool_has_failed_beside_another_continues(job):
    async def flaky():
        await effect("flaky")
        return 1 // (called().count("flaky") > 2)

    agent = agent_with(quick, slow, ai.Tool(flaky, metadata={"zmqcluster": {"retries": 1}}))
    await job.start(lambda: output(agent, "/quick /slow /flaky"))
    with pytest.raises(zc.JobFailed, match="ZeroDivisionError"):
        await job.result()
    assert await job.work.retry(job.id)
    assert (await job.result(), called().count("quick"), called().count("request")) == ("QUICK SLOW 1", 1, 2)


async def test_a_saved_error_leads_to_the_same_fallback(job):
    FAILURES.append(ModelHTTPError.for_category(ModelRateLimitError, status_code=429, model_name="model"))
    fallback = ModelFallback("spare", fallback_on=ModelRateLimitError)
    agent = agent_with(slow, others=[fallback], models={"spare": FunctionModel(respond)})
    await job.start(lambda: output(agent, "/slow"), 4)
    await job.deploy()
    assert (await job.result(), called().count("request")) == ("SLOW", 3)


async def test_only_an_interrupted_stream_is_shown_again(job):
    shown = []

    async def show(context, events):
        async for event in events:
            if isinstance(event, ai.FunctionToolResultEvent):
                shown.append(event.part.content)
            elif isinstance(event, ai.PartStartEvent) and isinstance(event.part, ai.TextPart):
                shown.append((event.part.content, event.origin.execution_attempt))

    await job.start(lambda: output(agent_with(quick, slow, event_stream_handler=show), "/slow /quick"), 23)
    assert shown == ["quick", "slow", ("S", 1)]
    await job.deploy()
    assert (await job.result(), shown[3:]) == ("SLOW QUICK", [("S", 2)])


async def test_run_stream_yields_a_saved_answer(job):
    async def body():
        async with agent_with(slow).run_stream("/slow") as result:
            return [text async for text in result.stream_text(delta=True)]

    await job.start(body, 3)
    await job.deploy()
    assert (await job.result(), called().count("request")) == (["SLOW"], 2)


async def test_a_test_may_end_in_the_middle_of_a_stream(job):
    await job.start(lambda: output(agent_with(event_stream_handler=ignore), "a long, long answer"), 3)
    assert (await job.info()).status == "running"


@pytest.mark.parametrize("is_own", [True, False])
async def test_a_run_that_has_timed_out_does_so_again(job, is_own):
    async def body():
        try:
            async with asyncio.timeout(None if is_own else 10):
                await agent_with(slow).run("/slow", timeout=10 if is_own else None)
        except TimeoutError:
            return await answer_and_wait(agent_with(), "late")

    await job.start(body, 15)
    await job.deploy()
    assert await job.work.signal("go", None)
    assert (await job.result(), called()) == ("LATE", ["request", "slow", "request"])


async def test_concurrent_chains_of_runs_survive_repeated_deploys(job):
    agent = agent_with(quick, limit=lambda context: models(group=context.deps))

    async def chain(word):
        return await output(agent, await output(agent, "/quick", deps=word) + word, deps=word)

    await job.start(lambda: asyncio.gather(*map(chain, "abcd")), 1.5)
    for _ in range(3):
        await job.deploy(then_s=1.5)
    assert (await job.result(), len(CALLS)) == (["QUICKA", "QUICKB", "QUICKC", "QUICKD"], 16)


async def test_the_pause_between_polls_of_a_model_is_saved(job):
    async def pause(context: ai.RunContext):
        await JobDurability.from_run_context(context).durable_sleep(100)
        return "over"

    await job.start(lambda: output(agent_with(ai.Tool(pause, durable=False)), "/pause"), 90)
    await job.deploy()
    assert await job.result() == "OVER"


async def test_a_cancelled_job_stops_its_tools_and_frees_its_runs(job):
    await job.start(lambda: output(agent_with(slow), "/slow /slow"), 3)
    await job.work.cancel()
    await asyncio.sleep(60)
    assert called() == ["request", "slow", "slow"] and not any(each.active for each in steps.RUNS.values())


async def test_an_agent_in_a_handler_has_no_steps_even_if_a_job_calls_it(job):
    await job.start(lambda: zc.step("ask", desks["bob"].ask))
    assert await job.result() == "success (no tool calls)"


async def nested():
    return await output(agent_with(name="inner"), "hello")


MISTAKES = {
    "durable=False": lambda: output(agent_with(nested), "/nested"),
    "inside the step 'ask'": lambda: zc.step("ask", nested),
    "some of retries": lambda: output(agent_with(ai.Tool(quick, metadata={"zmqcluster": {"retry": 1}})), "/quick"),
    "cannot be stored": lambda: output(agent_with(ai.Tool(lambda: object(), name="odd")), "/odd"),
    "FunctionToolset": lambda: output(agent_with(), "/quick", toolsets=[ai.FunctionToolset([quick])]),
    "has the id 'x'": lambda: asyncio.gather(*(output(agent_with(), each, run_id="x") for each in "ab")),
    "within 0.5 s": lambda: output(agent_with(timeout_s=0.5), "hello"),
}


@pytest.mark.parametrize("text", MISTAKES)
async def test_a_failure_names_its_cause(job, text):
    await job.start(MISTAKES[text])
    with pytest.raises(zc.JobFailed, match=text):
        await job.result()


@pytest.mark.parametrize("options", [{"retries": -1}, {"timeout_s": "1"}, {"limit": 5}])
def test_bad_options_are_refused_at_once(options):
    with pytest.raises(zc.ConfigError, match=next(iter(options))):
        JobDurability(**options)


async def test_any_id_of_a_call_fits_in_a_name(job):
    def model(messages, info):
        calls = [ai.ToolCallPart("quick", {}, each) for each in ("x" * 500 + "a", "x" * 500 + "b", "\0\n")]
        return ai.ModelResponse(calls if len(messages) == 1 else [ai.TextPart("done")])

    await job.start(lambda: output(agent_with(quick, models={"odd": FunctionModel(model)}), "hello", model="odd"))
    assert (await job.result(), len(dict(CALLS))) == ("done", 3)


def test_no_secret_is_stored(tmp_path):
    def model(messages, info):
        if len(messages) > 1:
            raise ModelHTTPError(401, "model", {"message": f"Incorrect key {SECRET}"})
        return ai.ModelResponse([ai.ToolCallPart("add", {})])

    agent, job = agent_with(add, models={"strict": FunctionModel(model)}), Job()
    settings = {"extra_headers": {"X-Custom": "hunter2"}}

    async def main():
        await job.start(lambda: output(agent, "hunter2", model="strict", deps=Basket(), model_settings=settings))
        with pytest.raises(zc.JobFailed, match="401"):
            await job.result()

    zc.run(main, store=str(tmp_path / "desks.db"))
    stored = b"".join(each.read_bytes() for each in tmp_path.glob("desks.db*"))
    assert b"Incorrect key" in stored and SECRET.encode() not in stored and b"hunter2" not in stored
