# Fast path of ``await workers[key].method()``: binding the method, finding the worker, and the first attempt.
#
#    handle ── WorkerMethod ──> WorkerCall ──> WorkerRequest, in a coroutine of durable/workers/call.py
#                                                  ├─> its worker or shard is known, and nothing waits for it ──> Call
#                                                  └─> else, and after any failure: durable/workers/call.py
#
# No place is remembered between two calls, so a worker that moves, or another layout, needs no invalidation.

cdef class HandleSource:
    """Base class of ``Workers``. ``handles`` is the template of its handles, by key."""
    cdef SlotTemplate handles

    def __init__(self, SlotTemplate handles not None):
        self.handles = handles

    def __getitem__(self, key):
        if not isinstance(key, str) or not len(key):
            advice = "" if key is None or key == "" else ": write workers[str(key)]"
            raise ConfigError(f"a worker is named by a non-empty string, not {key!r}{advice}")
        if self.handles is None:
            raise UsageError(f"{type(self).__name__}.__init__ has not called that of its base class")
        return self.handles.copy_with(key)

    # It stands for the same workers wherever it is copied to, for example as the default of a field.
    def __copy__(self):
        return self

    def __deepcopy__(self, memo):
        return self


@cython.final
cdef class WorkerMethod:
    """The descriptor of a call method on the handles of one ``Workers``.

    The templates are those of the handles and destinations, by key, and of what is returned, by its BoundCall.
    """
    cdef CallMethod method
    cdef SlotTemplate handles, destinations, calls

    def __cinit__(self, CallMethod method not None, SlotTemplate handles not None, SlotTemplate destinations not None,
                  SlotTemplate calls not None):
        self.method = method
        self.handles = handles
        self.destinations = destinations
        self.calls = calls

    def __get__(self, handle, owner):
        if handle is None:
            return self
        if type(handle) is not type(self.handles.original):
            raise TypeError(f"{handle!r} is no handle of these Workers")
        call = self.calls.copy_with(None)           # first, because this may free the last destination
        dest = self.destinations.copy_with(slot_at(handle, self.handles.offset))
        method = bound_call(dest, self.method.name, DEFAULT_TIMEOUT, self.method.number, self.method.read_only, None)
        zc_set_slot(call, self.calls.offset, method)
        return call


cdef class WorkerLookup:
    """What a first attempt needs of one kind on one node. Its subclass is in durable/workers/directory.py.

    Args:
        names_key: of the kind's registry, in ``node_local``.
        routes, numbers: those of the node's send queue.
    """
    cdef object names_key
    cdef object names               # that registry when it was last used; it is replaced when it restarts
    cdef dict view                  # its entries by key
    cdef dict routes
    cdef object numbers
    cdef object current_layout
    cdef list tables                # of the layout, if it has shards: for each a dict from key to pid, or None
    cdef bint is_named              # the layout has each worker in the registry

    def __init__(self, names_key, dict routes not None, numbers):
        self.names_key = names_key
        self.routes = routes
        self.numbers = numbers

    @property
    def layout(self):
        return self.current_layout

    @layout.setter
    def layout(self, layout):
        self.tables, self.is_named, self.current_layout = layout.tables, layout.shards == 0, layout

    cdef inline object whereis(self, Scheduler scheduler, str key, WorkerRequest request):
        """As ``layout.whereis``, but None in place of an error, and if the start is refused."""
        if self.is_named:
            names = scheduler.node_local.get(self.names_key)
            if names is not self.names:
                self.view, self.names = None if names is None else names.view, names
            entry = None if names is None else self.view.get(key)
            if entry is None:
                return None
            pid = <Pid?>entry[1]
            return None if scheduler.is_local(pid) and scheduler.find_pid(pid) is None else pid
        if not self.tables:
            return None
        try:
            table = self.tables[key_hash(key) % <uint64_t>len(self.tables)]
            place = None if table is None else (<dict?>table).get(key)
            if place is not None:
                return place
            if table is not None and scheduler.long_start_queues_count:
                request.refused_behind_count = self.refuses(key, request.method.timeout_s)
                if request.refused_behind_count:
                    return None
            return self.current_layout.whereis(key)
        except ClusterError:
            return None


@cython.final
@cython.freelist(1024)
cdef class WorkerRequest:
    """One call to a worker. Awaiting it, after ``find_worker``, sends the first attempt."""
    cdef readonly object starter
    cdef readonly BoundCall method
    cdef readonly tuple arguments
    cdef readonly dict keywords     # or None
    cdef object lookup_key          # of the kind's WorkerLookup, in ``node_local``
    cdef readonly object place      # of the first attempt: a Pid, or the address and the node of a shard; or None
    cdef readonly object number     # of the first attempt, in the order of the node's messages to workers
    cdef readonly uint32_t refused_behind_count     # not 0: its start is refused, because so many are ahead of it
    cdef Scheduler scheduler
    cdef double clock_s             # when the worker was found: see ``start_clock``

    def find_worker(self):
        """Return whether the first attempt can be sent at once, as it is."""
        cdef Scheduler scheduler = require_scheduler("current_scheduler()")
        cdef WorkerLookup lookup = scheduler.node_local.get(self.lookup_key)
        if (lookup is None or self.method.once_key is not None or type(self.method.dest) is not via_class
                or get_value(STEP) is not None):
            return False
        key = slot_at(self.method.dest, key_offset)
        place = lookup.whereis(scheduler, <str>key, self) if type(key) is str else None
        if place is None:
            return False
        route = lookup.routes.get(self.method.dest) if lookup.routes else None
        if route is not None and not route.is_open(place):
            return False
        self.scheduler = scheduler
        self.place = place
        self.number = next(lookup.numbers)
        self.start_clock()
        return True

    cdef inline int start_clock(self) except -1:
        """Read the clock that the timer of the call will read, which is faster than that of the loop: see ``arm``."""
        if self.scheduler.virtual:
            self.clock_s = self.scheduler.loop.time()
        elif self.method.timeout_s is DEFAULT_TIMEOUT:
            self.clock_s = (coarse_ns() + COARSE_CLOCK_LAG_NS_MAX) * 1e-9
        else:
            self.clock_s = monotonic_ns() * 1e-9
        return 0

    def __await__(self):
        if self.place is None:
            raise RuntimeError("the worker was not found")
        return call_at(self.scheduler, self.method.dest, self.place, self.arguments, self.method.timeout_s,
                       self.method.name, self.keywords, self.method.number)

    @property
    def began_s(self):
        """When the worker was found, on the clock of the loop."""
        if self.place is None:
            return None
        if self.scheduler.virtual:
            return self.clock_s
        return self.scheduler.loop.time() - (monotonic_ns() * 1e-9 - self.clock_s)


# --- calling a WorkerCall. Its ``__call__`` in Python would be looked up, and make a tuple and a dict of its own.

cdef object call_class = None, via_class = None, run_request = None, STEP = None
cdef Py_ssize_t starter_offset, method_offset, lookup_key_offset, key_offset


def speed_up_calls(type cls not None, run, type via not None, step):
    """Let a call of a ``cls`` return ``run(request)`` directly, until its ``__call__`` is replaced.

    Args:
        via: the class of the destinations of workers.
        step: the context variable of a job's step, whose calls take the slow path.
    """
    global call_class, via_class, run_request, STEP, starter_offset, method_offset, lookup_key_offset, key_offset
    starter_offset, method_offset = offset_of_slot(cls, "_starter"), offset_of_slot(cls, "_method")
    lookup_key_offset, key_offset = offset_of_slot(cls, "_lookup_key"), offset_of_slot(via, "key")
    call_class, via_class, run_request, STEP = cls, via, run, step
    zc_replace_call(<PyTypeObject*>cls, <ternaryfunc>fast_worker_call)


def request_of(call, tuple arguments not None, dict keywords not None):
    """Return the WorkerRequest of ``call(*arguments, **keywords)``."""
    if not isinstance(call, call_class):
        raise TypeError(f"{call!r} is no method of a worker")
    return new_request(call, arguments, <PyObject*>keywords)


cdef object fast_worker_call(object call, tuple arguments, PyObject* keywords):
    return run_request(new_request(call, arguments, keywords))


cdef inline WorkerRequest new_request(object call, tuple arguments, PyObject* keywords):
    cdef WorkerRequest request = WorkerRequest.__new__(WorkerRequest)
    request.starter = slot_at(call, starter_offset)
    request.method = <BoundCall?>slot_at(call, method_offset)
    request.lookup_key = slot_at(call, lookup_key_offset)
    request.arguments = arguments
    if keywords != NULL and <dict>keywords:
        request.keywords = (<dict>keywords).copy()  # it may be the caller's own dict, and the call is sent later
    return request
