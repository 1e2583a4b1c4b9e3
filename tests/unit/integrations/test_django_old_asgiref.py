"""The releases of asgiref that Django still allows."""

import threading

from asgiref.sync import ThreadSensitiveContext, sync_to_async

import zmqcluster as zc
from zmqcluster.integrations.django.handler_threads import HandlerThreads


def test_a_context_without_the_argument_executor_gets_our_threads(monkeypatch):
    plain_init = ThreadSensitiveContext.__init__
    plain_submit = HandlerThreads.submit
    submitted = []

    def submit(threads, function, *arguments):
        submitted.append(function)
        return plain_submit(threads, function, *arguments)

    async def main():
        return await sync_to_async(threading.get_ident)()

    monkeypatch.setattr(ThreadSensitiveContext, "__init__", lambda context: plain_init(context))
    monkeypatch.setattr(HandlerThreads, "submit", submit)
    assert zc.run(main) != threading.get_ident()
    assert len(submitted) == 1
