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
