from model import summarize

import zmqcluster as zc


def process(message: zc.Message[str]) -> None:
    summary = summarize(message.value)
    bus.enqueue("documents.done", summary, id=message.id)  # with this id, a second try adds nothing


with zc.Bus("documents", store="documents.db") as bus:
    bus.consume("documents.new", process, str, queue="workers")
    bus.wait()
