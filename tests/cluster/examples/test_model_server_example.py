"""The model server of examples/model_server, as its one command starts it."""

import json
import os
import shutil
import signal
import socket
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.command_line.launcher import await_true, living, up
from tests.support.logged_program import WITHIN_S, Program
from tests.support.readme import ROOT

pytestmark = pytest.mark.cluster

EXAMPLE = ROOT / "examples/model_server"
ENDLESS_MODEL = """
import time

CONTEXT_WORDS_MAX = 500

def next_words(texts):
    time.sleep({step_s})
    return [str(len(words)) for words in texts]
"""
MODEL_THAT_WAITS = """
import os, time

CONTEXT_WORDS_MAX = 500

def next_words(texts):
    time.sleep(0.2)
    return [None if os.path.exists("over") else "word" for words in texts]
"""


@pytest.fixture
def folder():
    pytest.importorskip("fastapi")
    with tempfile.TemporaryDirectory(prefix="zc-") as name:  # the paths of pytest are too long for sockets
        for program in [*EXAMPLE.glob("*.py"), EXAMPLE / "Procfile"]:
            shutil.copy(program, name)
        yield Path(name)


@contextmanager
def running(folder, *, step_s=None, workers_count=2):
    if step_s is not None:
        (folder / "model.py").write_text(ENDLESS_MODEL.format(step_s=step_s), encoding="utf-8")
    variables = {"UVICORN_UDS": "web.socket", "ZMQCLUSTER_RUN_DIR": str(folder)}
    with up(folder, "--scale", f"worker={workers_count}", **variables) as service:
        service.expect("(?s)(Application startup complete.*){2}")
        service.expect(f"(?s)(the model is ready.*){{{workers_count}}}")
        yield service


@contextmanager
def asking(folder, query):
    with closing(HTTPConnection("web")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(WITHIN_S)
        connection.sock.connect(str(folder / "web.socket"))
        connection.request("GET", f"/generate?{query}")
        with connection.getresponse() as response:
            yield response


def events_of(response):
    """Yield each token, and at last the name of the event that has ended the answer."""
    assert response.status == 200
    for line in response:
        if line.startswith(b"event:"):
            yield line.split()[1].decode()
            return
        if line.startswith(b"data:"):
            yield json.loads(line.removeprefix(b"data:"))


def whole_answer(folder, query):
    with asking(folder, query) as response:
        *tokens, end = events_of(response)
    assert end == "end"
    return tokens


def test_the_model_answers_and_refuses_a_bad_prompt(folder):
    with running(folder, workers_count=1) as service:
        words = [token["text"] for token in whole_answer(folder, "prompt=the+ship")]
        assert words.count(".") == 3
        assert [token["text"] for token in whole_answer(folder, "prompt=the+ship&tokens_max=2")] == words[:2]
        with asking(folder, "prompt=+") as response:
            assert (response.status, json.load(response)) == (422, {"detail": "a prompt has 1 to 499 words, not 0"})
        assert service.stop() == 0
        assert "BadPrompt" not in service.output() and "Traceback" not in service.output()


def test_a_client_that_leaves_frees_its_place_in_the_batch(folder):
    with running(folder, step_s=0.1, workers_count=1) as service:
        with asking(folder, "prompt=stay&tokens_max=499") as staying:
            tokens = events_of(staying)
            with asking(folder, "prompt=leave&tokens_max=499") as leaving:
                assert next(events_of(leaving))["batch_size"] == 2
                assert any(token["batch_size"] == 2 for token in tokens)
            alone = next(token for token in tokens if token["batch_size"] == 1)
            assert int(alone["text"]) < 400  # so the other answer has not just run to its end
        assert service.stop() == 0
        assert "Traceback" not in service.output()


def test_a_killed_worker_fails_only_its_own_answers(folder):
    with running(folder, step_s=0.1) as service, ExitStack() as stack:
        answers = {}  # one of each worker. A batch holds 8
        for _ in range(9):
            tokens = events_of(stack.enter_context(asking(folder, "prompt=hello&tokens_max=499")))
            answers.setdefault(next(tokens)["worker"], tokens)
            if len(answers) == 2:
                break
        killed, other = answers
        service.skip_output()
        os.kill(killed, signal.SIGKILL)
        assert list(answers[killed])[-1] == "failed"
        assert killed not in {token["worker"] for token in whole_answer(folder, "prompt=hello&tokens_max=3")}
        service.expect("the model is ready")
        assert [next(answers[other])["text"] for _ in range(20)] == [str(number) for number in range(2, 22)]


def test_a_worker_that_dies_before_the_first_token_causes_a_503(folder):
    with (folder / "model.py").open("a", encoding="utf-8") as model:
        model.write("import os\nnext_words = lambda texts: os.kill(os.getpid(), 9)\n")
    with running(folder, workers_count=1), asking(folder, "prompt=hello") as response:
        assert (response.status, response.headers["Retry-After"]) == (503, "1")


def test_a_deploy_of_the_web_server_keeps_the_port_open_and_cuts_no_answer(folder):
    (folder / "model.py").write_text(MODEL_THAT_WAITS, encoding="utf-8")
    with running(folder, workers_count=1) as service, asking(folder, "prompt=a&tokens_max=499") as response:
        [web] = service.pids(r"web\.1")
        os.kill(web, signal.SIGHUP)
        service.expect("Waiting for connections to close")
        assert len(whole_answer(folder, "prompt=hello&tokens_max=2")) == 2
        (folder / "over").touch()
        assert list(events_of(response))[-1] == "end"
        service.expect("(?s)(Finished server process.*){2}")
        assert len(whole_answer(folder, "prompt=hello")) == 0
        assert service.stop() == 0 and "Traceback" not in service.output()


def test_a_deploy_under_load_cuts_no_answer(folder):
    workers = set()
    is_over = threading.Event()

    def keep_asking():
        while not is_over.is_set():
            tokens = whole_answer(folder, "prompt=hello&tokens_max=10")
            assert [token["text"] for token in tokens] == [str(number) for number in range(1, 11)]
            workers.add(tokens[0]["worker"])

    with running(folder, step_s=0.05) as service, ThreadPoolExecutor(6) as threads, ExitStack() as stack:
        stack.callback(is_over.set)
        clients = [threads.submit(keep_asking) for _ in range(6)]
        await_true(lambda: len(workers) == 2)
        old_workers = set(workers)
        environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": str(folder)}
        new = Program([sys.executable, "worker.py"], folder, environment, folder / "new.log")
        stack.callback(new.kill)
        new.expect("the model is ready")
        for pid in old_workers:
            os.kill(pid, signal.SIGTERM)
        await_true(lambda: not living(service.pids(r"worker\.\d+")) and new.process.pid in workers)
        is_over.set()
        for client in clients:
            client.result()

        with asking(folder, "prompt=hello&tokens_max=30") as response:
            service.process.terminate()
            assert len([each for each in events_of(response) if each != "failed"]) == 31
        assert service.wait() == 0 and new.stop() == 0
        assert "Traceback" not in service.output() + new.output()
