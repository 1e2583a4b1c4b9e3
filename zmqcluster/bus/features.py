"""The features of a blocking ``Bus`` beyond ``publish``. Each is imported when one of its names is first read here.

Imports take most of the CPU time of a short script, so a script imports only the features that it uses. The caller
waits for the import, which never runs in the main thread. A node's event loop must not wait, so ``AsyncBus`` does not
use this module, and a feature imports at its top whatever it later needs on the loop.
"""

from functools import partial
from typing import TYPE_CHECKING

from zmqcluster.program.host.host_thread import check_threads
from zmqcluster.support.late_imports import wait_for_import
from zmqcluster.support.lazy_imports import import_name

if TYPE_CHECKING:
    from zmqcluster.bus.handlers.binding import HandlerBinding as HandlerBinding
    from zmqcluster.bus.handlers.handler import Handler as Handler
    from zmqcluster.bus.handlers.program_watch import prepare_watch as prepare_watch
    from zmqcluster.bus.handlers.start_handler import prepare_handler as prepare_handler
    from zmqcluster.bus.services.proxy import new_proxy as new_proxy
    from zmqcluster.bus.services.request_all import RequestToAll as RequestToAll
    from zmqcluster.bus.services.requester import REQUESTER as REQUESTER
    from zmqcluster.bus.services.requester import Requester as Requester
    from zmqcluster.bus.services.servers import Server as Server
    from zmqcluster.bus.services.start import prepare_service as prepare_service
    from zmqcluster.bus.services.streams import ServiceStream as ServiceStream
    from zmqcluster.bus.stored_queues.consumer import prepare_consumer as prepare_consumer
    from zmqcluster.bus.stored_queues.enqueue import checked_options as checked_options
    from zmqcluster.bus.stored_queues.enqueue import enqueue_in_thread as enqueue_in_thread
    from zmqcluster.bus.stored_queues.enqueue_many import EnqueueManyCall as EnqueueManyCall
    from zmqcluster.bus.stored_queues.handle import StoredQueue as StoredQueue
    from zmqcluster.bus.stored_queues.options import ConsumerOptions as ConsumerOptions
    from zmqcluster.bus.subscriptions.block import OnLagged as OnLagged
    from zmqcluster.bus.subscriptions.plan import SubscriptionOptions as SubscriptionOptions
    from zmqcluster.bus.subscriptions.plan import SubscriptionPlan as SubscriptionPlan
    from zmqcluster.bus.subscriptions.subscribers import wait_for_subscribers as wait_for_subscribers
    from zmqcluster.bus.subscriptions.subscription import Subscription as Subscription
    from zmqcluster.program.lifespan import AsgiApplication as AsgiApplication
    from zmqcluster.program.lifespan import with_lifespan as with_lifespan

NAMES_OF_MODULES = {
    "bus.handlers.binding": "HandlerBinding",
    "bus.handlers.handler": "Handler",
    "bus.handlers.start_handler": "prepare_handler",
    "bus.handlers.program_watch": "prepare_watch",
    "bus.services.proxy": "new_proxy",
    "bus.services.request_all": "RequestToAll",
    "bus.services.requester": "REQUESTER Requester",
    "bus.services.servers": "Server",
    "bus.services.start": "prepare_service",
    "bus.services.streams": "ServiceStream",
    "bus.stored_queues.consumer": "prepare_consumer",
    "bus.stored_queues.enqueue": "checked_options enqueue_in_thread",
    "bus.stored_queues.enqueue_many": "EnqueueManyCall",
    "bus.stored_queues.handle": "StoredQueue",
    "bus.stored_queues.options": "ConsumerOptions",
    "bus.subscriptions.block": "OnLagged",
    "bus.subscriptions.plan": "SubscriptionOptions SubscriptionPlan",
    "bus.subscriptions.subscribers": "wait_for_subscribers",
    "bus.subscriptions.subscription": "Subscription",
    "program.lifespan": "AsgiApplication with_lifespan",
}
MODULE_OF = {name: f"zmqcluster.{module}" for module, names in NAMES_OF_MODULES.items() for name in names.split()}

if not TYPE_CHECKING:  # a type checker would accept any name

    def __getattr__(name: str) -> object:
        if name not in MODULE_OF:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        check_threads()
        return wait_for_import(partial(import_name, __name__, MODULE_OF, name))
