"""The features of a blocking ``Bus`` beyond ``publish``. Each is imported when one of its names is first read here.

Imports take most of the CPU time of a short script, so a script imports only the features that it uses. The caller
waits for the import, which never runs in the main thread. A node's event loop must not wait, so ``AsyncBus`` does not
use this module, and a feature imports at its top whatever it later needs on the loop.
"""

from typing import TYPE_CHECKING

from zmqcluster.program.host.host_thread import check_threads
from zmqcluster.support.late_imports import wait_for_import
from zmqcluster.support.lazy_imports import placeholders_in
lazy from zmqcluster.bus.handlers.binding import HandlerBinding as HandlerBinding
lazy from zmqcluster.bus.handlers.handler import Handler as Handler
lazy from zmqcluster.bus.handlers.program_watch import prepare_watch as prepare_watch
lazy from zmqcluster.bus.handlers.start_handler import prepare_handler as prepare_handler
lazy from zmqcluster.bus.services.proxy import new_proxy as new_proxy
lazy from zmqcluster.bus.services.request_all import RequestToAll as RequestToAll
lazy from zmqcluster.bus.services.requester import REQUESTER as REQUESTER
lazy from zmqcluster.bus.services.requester import Requester as Requester
lazy from zmqcluster.bus.services.servers import Server as Server
lazy from zmqcluster.bus.services.start import prepare_service as prepare_service
lazy from zmqcluster.bus.services.streams import ServiceStream as ServiceStream
lazy from zmqcluster.bus.stored_queues.consumer import prepare_consumer as prepare_consumer
lazy from zmqcluster.bus.stored_queues.enqueue import checked_options as checked_options
lazy from zmqcluster.bus.stored_queues.enqueue import enqueue_in_thread as enqueue_in_thread
lazy from zmqcluster.bus.stored_queues.enqueue_many import EnqueueManyCall as EnqueueManyCall
lazy from zmqcluster.bus.stored_queues.handle import StoredQueue as StoredQueue
lazy from zmqcluster.bus.stored_queues.options import ConsumerOptions as ConsumerOptions
lazy from zmqcluster.bus.subscriptions.plan import OnLagged as OnLagged
lazy from zmqcluster.bus.subscriptions.plan import SubscriptionOptions as SubscriptionOptions
lazy from zmqcluster.bus.subscriptions.plan import SubscriptionPlan as SubscriptionPlan
lazy from zmqcluster.bus.subscriptions.subscribers import wait_for_subscribers as wait_for_subscribers
lazy from zmqcluster.bus.subscriptions.subscription import Subscription as Subscription
lazy from zmqcluster.program.lifespan import AsgiApplication as AsgiApplication
lazy from zmqcluster.program.lifespan import with_lifespan as with_lifespan

# Python would import a name in the thread that reads it. So the names leave the module, and ``__getattr__`` has them.
_FEATURES = {
    name: globals().pop(name)
    for name, target in placeholders_in(globals()).items()
    if target.startswith(("zmqcluster.bus.", "zmqcluster.program.lifespan."))  # -X lazy_imports=all makes others
}

if not TYPE_CHECKING:  # a type checker would accept any name

    def __getattr__(name: str) -> object:
        if name not in _FEATURES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        check_threads()
        found = globals()[name] = wait_for_import(_FEATURES[name].resolve)
        return found
