# Calls of the program's handlers: of a server's method through a chain, and of a function directly.

# === chains of calls
#
# A chain of calls to a server's method, for ``on`` and ``serve``: each reply sends the next call.
#
# A task that awaits each call itself spends more time on waking up than the server needs for the call. A chain runs in
# the run queue instead, and its task sleeps until no further work is ready. Everything rare, such as a call that fails
# or cannot be sent, also ends the chain, and the task then handles it in bus/handlers/server_method.py.
#
# Invariant: a chain has one call at a time, and sends none after its task was cancelled.


cdef class CallChain(Runnable):
    """The subclass defines ``send_next`` and ``on_reply``."""
    cdef Call call                      # the open one. After the end of the chain, the one that has ended it, or None
    cdef Call promise                   # which the task awaits

    cdef Call send_next(self):
        """Return the next call, or None to end the chain."""
        raise NotImplementedError

    cdef bint on_reply(self, object reply) except -1:
        """Return False to end the chain, and to leave this call to the task."""
        raise NotImplementedError

    async def until_end(self):
        """Run the chain. Return the call that has ended it, or None."""
        if not self.follow(self.send_next()):
            return None
        self.promise = new_promise(self.scheduler, "a handler of a Bus", None)
        try:
            await self.promise
            return self.call
        except BaseException:
            if self.call is not None:
                self.call.cancel()
            raise
        finally:
            self.promise = self.call = None

    cdef bint follow(self, Call call) except -1:
        self.call = call
        if call is None:
            return False
        call.unawaited = 0
        if call.state == OPEN:
            call.listener = self
        else:
            enqueue(self)
        return True

    cdef int run(self) except -1:
        if self.promise is None or self.promise.state != OPEN:
            return 1
        try:
            if not (self.call.state == REPLIED and self.on_reply(self.call.value) and self.follow(self.send_next())):
                self.promise.reply_with(None)
        except Exception as error:
            self.promise.fail_with(error)
        return 1


# === handlers
#
# Calls the handler of ``on`` or ``watch_programs``: once, or for each message of a subscription.
#
# Invariant: whatever a handler raises, also SystemExit, is logged, and does not end the loop over the messages.

from posix.unistd cimport getpid

cdef object RUNNING_CALL = contextvars.ContextVar("zmqcluster.callback", default=None)


cdef class BaseCallback:
    """The part of ``BusCallback`` that runs for every message. See bus/handlers/callbacks.py.

    The subclass defines ``_log_failure``, ``_finish_in_thread`` and ``_watch_future``.

    Args:
        runner: The handler's HandlerRunner.
        running_class: The named tuple of a call's start time and its thread or task.
    """
    cdef readonly object runner
    cdef readonly object clock
    cdef readonly object running        # None between two calls
    cdef readonly object longest_s      # of the calls that have ended; None before the first
    cdef type running_class
    cdef object context
    cdef dict node_local

    def __init__(self, Scheduler scheduler not None, runner, type running_class not None):
        require_named_tuple(running_class)
        self.runner = runner
        self.clock = runner.clock
        self.context = runner.context
        self.node_local = scheduler.node_local
        self.running_class = running_class

    def is_calling(self):
        """In any thread: return whether the caller is part of the running call. A task of an earlier call is not."""
        call = get_value(RUNNING_CALL)
        return call is not None and call is self.running

    cdef inline object begin_call(self, object began_s, object thread_or_task):
        cdef PyObject* fields[2]
        fields[0] = <PyObject*>began_s
        fields[1] = <PyObject*>thread_or_task
        self.running = new_named_tuple(self.running_class, fields, 2)
        return self.running

    cpdef on_call_ended(self, double began_s):
        cdef double duration_s = <double>self.clock() - began_s
        self.running = None
        if self.longest_s is None or duration_s > <double>self.longest_s:
            self.longest_s = duration_s

    # --- in one of the runner's threads

    def call_in_thread(self, function, *arguments):
        """Call ``function``, and wait for the awaitable that it may return."""
        began_s = self.clock()
        context = PyContext_Copy(self.context)
        try:
            context.run(RUNNING_CALL.set, self.begin_call(began_s, threading.get_ident()))
            self._finish_in_thread(self.runner.call_in_thread(context, function, *arguments))
        except BaseException as error:
            self._log_failure(error)
        finally:
            BaseCallback.on_call_ended(self, began_s)

    def call_for_each(self, ThreadReader reader not None, function, traced):
        """Call ``function`` with each message. While the program traces, ``traced`` is called instead.

        This is ``call_in_thread`` without interpreted frames. In a child that the function has forked, the loop ends
        with the function's outcome, and the caller must end that child.
        """
        thread = threading.get_ident()
        cdef long process_id = getpid()
        pool = self.node_local.get(THREAD_POOL)
        while True:
            message = result = context = None       # these may be large, and the next message may be far off
            try:
                message = reader.read(FOREVER)
            except StopIteration:
                return
            if tracer is not None or (pool is not None and pool.has_wrapper):
                self.call_in_thread(traced, message)
                continue
            began_s = self.clock()
            context = PyContext_Copy(self.context)
            try:
                PyContext_Enter(context)
                try:
                    RUNNING_CALL.set(self.begin_call(began_s, thread))
                    result = function(message)
                finally:
                    PyContext_Exit(context)
                if reader.outbox.is_retired and getpid() != process_id:     # a fork retires the outbox
                    return
                if result is not None:
                    self._finish_in_thread(result)
            except BaseException as error:
                if getpid() != process_id:
                    raise
                self._log_failure(error)
            finally:
                BaseCallback.on_call_ended(self, began_s)

    # --- in a task on the runner's loop. The cancellation of that task is raised

    async def await_call(self, function, *arguments):
        """Call ``function``, and await its result."""
        task = asyncio.current_task()
        began_s = self.clock()
        RUNNING_CALL.set(self.begin_call(began_s, task))
        try:
            result = function(*arguments)
            self._watch_future(await result if inspect.isawaitable(result) else result)
        except BaseException as error:
            self.on_task_error(task, error)
        finally:
            BaseCallback.on_call_ended(self, began_s)

    async def await_for_each(self, TaskReader reader not None, function, traced, send):
        """As ``call_for_each``, for an async function.

        If ``function`` stands for a server's method, ``send`` may be what sends that call for a tuple of arguments.
        ``function`` then gets only the messages whose calls have failed, with the call as ``sent`` if there is one.

        Return False after the last message, or True as soon as a call has cancelled the task or changed its variables.
        """
        task = asyncio.current_task()
        cancelling = task.cancelling
        cdef list variables = [each for each in PyContext_CopyCurrent().items() if each[0] is not RUNNING_CALL]
        cdef MessageChain chain = None if send is None else MessageChain(self, reader, send, task)
        message = reader.take_in_turn()
        while True:
            if not is_message(reader, message):
                try:
                    message = await reader._read_after(message, FOREVER)
                except StopAsyncIteration:
                    return False
            sent = None
            if chain is not None:
                chain.item, message = message, None
                try:
                    sent = await chain.until_end()
                finally:
                    self.running = None
                chain.item, message = None, chain.item
                if not is_message(reader, message):
                    continue
            began_s = self.clock()
            RUNNING_CALL.set(self.begin_call(began_s, task))
            try:
                if sent is None:
                    result = (function if tracer is None else traced)(message)
                else:
                    result = function(message, sent=sent)
                if PyCoro_CheckExact(result) or inspect.isawaitable(result):
                    result = await result
                if result is not None:
                    self._watch_future(result)
            except BaseException as error:
                self.on_task_error(task, error)
            finally:
                BaseCallback.on_call_ended(self, began_s)
            message = result = sent = None
            if cancelling() or have_variables_changed(variables):
                return True
            message = reader.take_in_turn()

    cdef int on_task_error(self, object task, object error) except -1:
        if isinstance(error, (GeneratorExit, KeyboardInterrupt)):
            raise error
        if isinstance(error, CancelledError) and task is not None and task.cancelling():
            raise error
        self._log_failure(error)
        return 0


@cython.final
cdef class MessageChain(CallChain):
    """Passes the messages that are ready to a server's method."""
    cdef BaseCallback callback
    cdef TaskReader reader
    cdef object send
    cdef object task
    cdef object item                    # what the reader has returned last. The task handles it after the chain
    cdef object began_s

    def __cinit__(self, BaseCallback callback not None, TaskReader reader not None, send, task):
        self.scheduler = require_scheduler("a call")
        self.callback = callback
        self.reader = reader
        self.send = send
        self.task = task

    cdef Call send_next(self):
        if tracer is not None or not is_message(self.reader, self.item):
            return None
        self.began_s = self.callback.clock()
        self.callback.begin_call(self.began_s, self.task)
        try:
            return <Call?>self.send((self.item,))
        except Exception:               # nothing was sent. The task tries again, and handles the error
            return None

    cdef bint on_reply(self, object reply) except -1:
        BaseCallback.on_call_ended(self.callback, self.began_s)
        self.item = self.reader.take_in_turn()
        return True


cdef bint have_variables_changed(list variables) except -1:
    """Compare the current context with its earlier items, by identity, because ``==`` is the program's code."""
    context = PyContext_CopyCurrent()
    if len(context) != len(variables) + 1:          # RUNNING_CALL is not among them
        return True
    for variable, value in variables:
        if get_value(variable) is not value:
            return True
    return False
