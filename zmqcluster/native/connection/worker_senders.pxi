# A durable worker as one sender. A connection keeps the order of envelopes that have the same ``Process.sender_id``.
#
#    any process                                                         its own id
#    each instance of a durable server, its jobs and commit callbacks    a hash of the server's key
#
# The order of a worker therefore outlasts its processes, without a table of the workers that sleep. Two workers with
# the same hash would only wait for each other. Other nodes see a sender id only as the number of a queue.

cdef uint64_t WORKER_SENDER = <uint64_t>1 << 63
cdef object IS_OF_WORKER = contextvars.ContextVar("zmqcluster.is_of_worker")    # for the tasks that a worker starts


cdef uint64_t sender_id_of_worker(object store_key) except 0:
    kind, name = store_key
    return WORKER_SENDER | (key_hash(f"{kind}/{name}".encode("utf-8", "surrogatepass")) >> 2)


def send_as_worker(store_key):
    """From now on, what the running process sends and broadcasts counts as that of this durable server."""
    require_running("send_as_worker()").sender_id = sender_id_of_worker(store_key)
    IS_OF_WORKER.set(True)


cdef object context_for_worker(object context):
    marked = PyContext_Copy(context)
    marked.run(IS_OF_WORKER.set, True)
    return marked


cdef extern from *:
    """
    #define zc_current_context() (PyThreadState_Get()->context)
    """
    PyObject* zc_current_context() noexcept


@cython.final
cdef class WorkerContext:
    """The context of the plain handlers of workers. It is reused, because setting a variable is slow."""
    cdef object outer                   # a copy of the context that it was made from
    cdef object unchanged               # shows whether a handler has set a variable
    cdef object context


cdef WorkerContext enter_worker_context(Scheduler scheduler):
    """Enter a marked copy of the current context, which the tasks that a handler starts inherit."""
    cdef WorkerContext worker = scheduler.worker_context
    cdef PyObject* current = zc_current_context()
    scheduler.worker_context = None     # a nested turn needs another one
    if (worker is None or current == NULL or not zc_are_contexts_equal(current, <PyObject*>worker.outer)
            or not zc_are_contexts_equal(<PyObject*>worker.context, <PyObject*>worker.unchanged)):
        worker = WorkerContext.__new__(WorkerContext)
        worker.outer = PyContext_CopyCurrent()
        worker.unchanged = context_for_worker(worker.outer)
        worker.context = PyContext_Copy(worker.unchanged)
    PyContext_Enter(worker.context)
    return worker


cdef inline int exit_worker_context(Scheduler scheduler, WorkerContext worker) except -1:
    PyContext_Exit(worker.context)
    scheduler.worker_context = worker
    return 0


cdef str CALL_INIT = "otp.call_init"    # its key in ``node_local``: see otp/server/init_origin.py


cpdef object run_init(object server, tuple arguments, dict keywords):
    """Call ``init`` of the running server. If that has a context of its own, ``new_server`` has marked it."""
    cdef Process running = running_process()
    assert running is not None
    cdef Scheduler scheduler = running.scheduler
    cdef WorkerContext entered = None
    if is_durable(running) and not running.behaviour.isolated:
        entered = enter_worker_context(scheduler)
    try:
        if CALL_INIT in scheduler.node_local:
            return scheduler.node_local[CALL_INIT](server, arguments, keywords)
        if keywords is None:
            return server.init(*arguments)
        return server.init(*arguments, **keywords)
    finally:
        if entered is not None:
            exit_worker_context(scheduler, entered)


cdef inline bint is_worker_running() except -1:
    """Whether the running code is a handler, a job or a commit callback of a durable server, or a task of these."""
    cdef Process running = running_process()
    if running is not None and running.id != 0:
        return running.sender_id != running.id
    return get_value(IS_OF_WORKER) is not None


cdef uint64_t sender_id_here(Scheduler scheduler, uint64_t process_id) noexcept:
    cdef PyObject* process = table_find(&scheduler.table, process_id)
    return process_id if process == NULL else (<Process>process).sender_id


cdef uint64_t sender_id_of(PeerConnection connection, uint64_t process_id) except? 0:
    """The sender id for a signal in the name of a local process, which may have exited."""
    cdef SenderQueue queue
    if table_find(&connection.scheduler.table, process_id) != NULL:
        return sender_id_here(connection.scheduler, process_id)
    if process_id != 0 and connection.sender_queues is not None:
        for queue in connection.sender_queues.values():
            if queue.server_id == process_id:
                return queue.sender
    return process_id


cdef inline void note_writer(SenderQueue queue, uint64_t size_bytes) noexcept:
    """Count an envelope that was added to a queue, if one of the sender's processes is running."""
    cdef Process running = running_process()
    if running is None or running.sender_id != queue.sender:
        return
    if is_durable(running):
        queue.server_id = running.id
    if queue.writer_id != running.id:
        queue.writer_id = running.id
        queue.writer_bytes = 0
    queue.writer_bytes += size_bytes


cdef inline bint is_filled_by_others(SenderQueue queue) noexcept:
    """Whether the running process shares this queue, and has not exceeded the bound of one sender by itself.

    That bound refuses code that escapes its pause. The callbacks of one commit start together, and may exceed it with
    one message each. Only the bound of the whole connection applies to them.
    """
    cdef Process running = running_process()
    if running is None or running.sender_id == running.id:
        return False
    return queue.writer_id != running.id or queue.writer_bytes <= BUFFER_BYTES_MAX
