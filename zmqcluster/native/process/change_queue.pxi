# The queue of durable servers that wait for the next transaction. Its subclass, in durable/commit/committer.py, talks
# to the store. See durable_server.pxi for the whole path of a commit.

cdef double SAME_FILES_S = 0.002        # how often reads from memory make sure that the store's files are not replaced


cdef class ChangeQueue:
    """Durable servers with a change that is in no transaction yet, in the order of their first such change."""
    cdef list queue
    cdef public object now_s            # returns the time of the loop
    cdef public double asked_s          # start of the open request to the store
    cdef double clock_s                 # the last result of read_clock
    cdef public double trusted_from_s   # a server that the store has not confirmed since may be stale
    cdef public double awake_until_s    # if the clock is past it, the node was paused: ``on_pause`` is called
    cdef bint is_alone                  # the node has no peers: see CommitTracker.check_for_reply
    cdef CommitWatch watch              # None if the store has no means to show the commits of other programs
    cdef double news_s                  # when the watch last had news
    cdef double same_files_until_s
    cdef public bint is_late            # the open request to the store has taken long, or is being retried
    cdef readonly Py_ssize_t held_bytes  # of all servers
    cdef readonly dict backlogs         # PeerConnection -> ReplyBacklog
    cdef Py_ssize_t replied_bytes       # to other nodes, since the last changes were taken

    def __cinit__(self, *_):
        self.queue = []
        self.backlogs = {}

    cdef double read_clock(self) except? -1:
        cdef double now_s = self.now_s()
        self.clock_s = now_s
        if now_s > self.awake_until_s:
            self.on_pause()
        return now_s

    def distrust_until(self, double until_s):
        """Until then, have each reply wait for the store, because any server may be stale."""
        self.trusted_from_s = until_s

    def set_alone(self, bint is_alone):
        """Say whether the node has no peers. Each reply then waits for the store, unless that is late or watched."""
        self.is_alone = is_alone

    def start_watch(self):
        """Return a watch for the store to attach. While that has no news, replies need no revision check."""
        self.watch = CommitWatch()
        return self.watch

    def is_running_now(self):
        """Whether the caller is the process that commits the changes of this queue."""
        return is_in_process() and running_process().pid() == self.pid

    cdef inline bint has_no_news_since(self, double since_s) except -1:
        """Whether the watch shows that no other program has committed since a request that began at ``since_s``."""
        if self.watch is None:
            return False
        if self.watch.take_news():
            self.news_s = self.now_s()
            return False
        if since_s <= self.news_s:
            return False
        if self.clock_s > self.same_files_until_s:
            if not self.watch.has_same_files():
                return False
            self.same_files_until_s = self.clock_s + SAME_FILES_S
        return True

    def expect_tick_by(self, double due_s):
        """Count the node as paused if the clock passes ``due_s`` before the next call."""
        self.awake_until_s = due_s

    cpdef save(self, CommitTracker state):
        """Save ``state`` with the next transaction."""
        self.queue.append(state)
        if len(self.queue) == 1:             # else the state writer knows that there is something to save
            self.wake()

    def add_change(self, change, Py_ssize_t size_bytes, answer):
        """Save a change that no server has made. The future ``answer`` is set to whether the store has accepted it."""
        cdef Submission submission = Submission.__new__(Submission)
        submission.change, submission.size_bytes, submission.answer = change, size_bytes, answer
        submission.store_key, submission.writer = change.key, self
        self.save(submission)

    def take_changes(self, Py_ssize_t count_max, Py_ssize_t bytes_max, change_type):
        """Remove the next servers from the queue. Return their states and a ``change_type`` of each to be saved, then
        the same of those that are only to be checked.

        Args:
            bytes_max: the last change may exceed it.
        """
        cdef CommitTracker state
        states, changes, unchanged, checks = [], [], [], []
        self.replied_bytes = 0
        for state in self.queue[:count_max]:
            state.sent_number = state.change_number
            state.is_change_sent = not state.only_checks
            state.sent_unretried_count = state.unretried_count
            if state.only_checks:
                unchanged.append(state)
                checks.append(CommitTracker.last_change(state, change_type))
                continue
            states.append(state)
            if type(state) is Submission:
                change = (<Submission>state).change
                bytes_max -= (<Submission>state).size_bytes
            else:
                change = CommitTracker.last_change(state, change_type)
                bytes_max -= len(state.encoded)
            if state.entries is not None:
                change = state.attach_entries(change, state.entries)
                state.entries = None
            if state.rows is not None:
                change = state.rows.attach(change)
                bytes_max -= state.rows.sent_bytes
            changes.append(change)
            if bytes_max < 0:
                break
        del self.queue[:len(states) + len(unchanged)]
        return states, changes, unchanged, checks

    def put_back(self, list unchanged):
        """Undo ``take_changes`` for revision checks whose answer is lost: these servers are queued first."""
        self.queue = list(dict.fromkeys(unchanged + self.queue))

    def discard(self, states):
        """Remove these servers from the queue, so that their changes are not saved."""
        if states:
            self.queue = [state for state in self.queue if state not in states]

    def queued(self):
        """Return the waiting servers, the oldest first."""
        return self.queue.copy()

    @property
    def queued_count(self):
        return len(self.queue)
