# The commits of one durable server. Its changes are numbered, and each held reply waits for one of them:
#
#    saved_number <= sent_number <= change_number        committed, in the open request, the latest
#
# A revision check is numbered like a change, so ``stored_number`` has the last one that may have changed the store.
# After the store has refused a change, ``sent_number`` is NEVER_SENT. See held_replies.pxi for the path of a commit.

# --- Notices the commits of other programs to a SQLite store, without a system call.
#
# Each commit writes its number and its checksum into the header of the WAL index, the file ``-shm``, before it returns.
# While both are those that the watch knows, nobody has committed. A checkpoint changes neither.
# Source: https://sqlite.org/walformat.html#the_wal_index_header
#
# A commit is no *news* if it cannot make a server of the node stale. The store puts such a commit between
# ``begin_commit`` and ``end_commit``, and holds the lock of the writers meanwhile: see stores/sqlite/file.py.

cdef enum:                              # positions in the header, which consists of 32-bit numbers
    COMMIT_NUMBER_AT = 2                # iChange
    COMMIT_CHECKSUM_AT = 6              # aFrameCksum, which is needed because a recovery resets the number


cdef struct CommitId:
    uint32_t number
    uint64_t checksum


@cython.final
cdef class CommitWatch:
    """The store's threads call its methods, and the node's loop calls ``take_news``."""
    cdef object mapping                 # only the watch refers to it, so nobody else can unmap it
    cdef volatile uint32_t* header      # NULL while it is detached
    cdef object has_same_files
    cdef CommitId known
    cdef bint is_committing             # the commit after ``known`` is no news
    cdef bint has_news

    def attach(self, mapping, has_same_files):
        """Watch the header at the start of ``mapping``, while ``has_same_files()`` says that it is the store's."""
        cdef Py_buffer view
        self.detach()
        PyObject_GetBuffer(mapping, &view, 0)
        with cython.critical_section(self):
            self.mapping, self.has_same_files = mapping, has_same_files
            self.header = <volatile uint32_t*>view.buf
            self.known = self.last_commit()
            self.has_news = True
        PyBuffer_Release(&view)

    def detach(self):
        """Unmap the header. Until the next ``attach``, there is always news."""
        with cython.critical_section(self):
            self.header = NULL
            self.is_committing = False
            self.mapping = None

    def begin_commit(self):
        """A transaction has begun whose commit is no news."""
        with cython.critical_section(self):
            if self.header != NULL:
                self.look()
                self.is_committing = True

    def end_commit(self):
        """That transaction has been committed or rolled back."""
        cdef CommitId found
        with cython.critical_section(self):
            if self.is_committing:
                found = self.last_commit()
                self.has_news |= not self.is_expected(found)
                self.known, self.is_committing = found, False

    cpdef bint take_news(self) except -1:
        """Return whether there may have been news since the last call."""
        cdef bint has_news = True
        with cython.critical_section(self):
            if self.header != NULL:
                self.look()
                has_news, self.has_news = self.has_news, False
        return has_news

    cdef inline void look(self) noexcept:
        cdef CommitId found = self.last_commit()
        if not self.is_expected(found):
            self.known, self.is_committing, self.has_news = found, False, True

    cdef inline bint is_expected(self, CommitId found) noexcept:
        if self.is_committing:
            return <uint32_t>(found.number - self.known.number) <= 1
        return found.number == self.known.number and found.checksum == self.known.checksum

    cdef inline CommitId last_commit(self) noexcept:
        cdef CommitId found
        found.number = self.header[COMMIT_NUMBER_AT]
        found.checksum = <uint64_t>self.header[COMMIT_CHECKSUM_AT] << 32 | self.header[COMMIT_CHECKSUM_AT + 1]
        return found


# --- The tracker

cdef Py_ssize_t LARGE_STATE_BYTES = constants.LARGE_STATE_BYTES
cdef uint64_t NEVER_SENT = <uint64_t>1 << 63

cdef extern from *:
    ctypedef bint Flag "_Bool"          # one byte


cdef inline bint has_same_objects(dict some, dict attributes) except -1:
    for name, value in some.items():
        if attributes.get(name) is not value:
            return False
    return True


cdef inline bint is_unretried(object message) except -1:
    """Whether it is a message of the program that is sent once, such as a broadcast."""
    return message is not None and type(message) not in (Call, Exit, Down) and not isinstance(message, LocalMessage)


cdef class CommitTracker(UseEntry):
    """The state of a durable server after its last message, and the replies that wait for its commit.

    The subclass in durable/server/server_state.py loads the state, and stops the server if the store refuses it.
    """
    cdef readonly object fields         # the DurableFields of the server class
    cdef readonly object store_key
    cdef readonly Pid pid
    cdef readonly object loaded_revision
    cdef readonly ChangeQueue writer
    cdef public dict extra_fields       # saved with the fields: alarms, stored replies, unknown attributes
    cdef public object rows             # the PendingRows of durable/commit/pending_rows.py; None until it has any
    cdef public dict indexed            # the attributes from which its index entries were made; None without an index
    cdef public dict entries            # of indexes, for the next commit: see durable/indexes/maintenance.py
    cdef readonly bytes encoded         # the last settled state
    cdef public dict kept_objects       # None, or what a rollback restores in place: see durable/server/rollback.py
    cdef public list undo_log           # None, or functions that the rollback calls
    cdef public object unannotated      # None, or what checks assignments: see durable/server/field_checks.py
    cdef object wake_ms                 # when the server must be started if it sleeps, or None
    cdef readonly uint64_t change_number
    cdef uint64_t sent_number
    cdef uint64_t saved_number
    cdef uint64_t stored_number
    cdef readonly double used_s         # time of the last message
    cdef public double confirmed_s      # start of the last request that found this instance up to date
    cdef UseOrder order                 # None until its ``init`` has returned
    cdef readonly Flag is_awake         # it is in that order
    cdef Flag is_sealed                 # see select_unsealed
    cdef Flag is_exclusive              # only its handlers can change the state: see ``prepare_rollback``
    cdef public Flag has_begun          # its ``init`` has returned
    cdef readonly Flag has_crashed      # its attributes may be half changed: the last settled state stays
    cdef readonly Flag is_in_once       # a ``once`` call is running: nothing is settled until it has its reply
    cdef readonly Flag only_checks      # it is queued for a revision check, not for a change
    cdef Flag may_skip_check            # it waits only for checks of ``check_if_due`` or ``check_for_reply``
    cdef Flag has_twin                  # this node has had another instance, whose commits are no news to its watch
    cdef Flag is_change_sent            # ``sent_number`` is a change, not a revision check
    cdef public Flag is_stored          # it has loaded or committed a state
    cdef readonly Flag is_refused       # the store has refused a change: nothing is saved any more
    cdef readonly Flag has_served       # it has taken a call or a cast
    cdef public Flag ends_by_itself     # by an exception or a Stop, other than in an alarm
    cdef public Flag is_restarting      # after a refusal: see durable/server/rollback.py
    cdef readonly Flag has_set_timer    # the program's code has called ``send_after`` in it
    cdef Flag has_notes                 # a state had some, which durable/state/state_format.py must move
    cdef Flag is_hurried                # see draining.pxi, also for the next two
    cdef int unretried_count            # messages with unsaved changes that no sender would retry, such as broadcasts
    cdef int sent_unretried_count       # those of them up to ``sent_number``
    cdef int drain_count                # messages left to handle
    cdef readonly object drain_reason   # None unless it drains
    cdef Call receipt                   # of the cast that it handles, see durable_messages.pxi
    cdef list withheld                  # (call, reply): replies given during a ``once`` call
    cdef object waiter                  # a promise, done when all changes are saved or refused
    cdef dict hidden_attributes         # of the server, while the garbage collector does not see them
    cdef list held                      # (the change that the reply may show, call, reply, bytes), the oldest first
    cdef Py_ssize_t held_bytes          # of these, and grown_bytes
    cdef Py_ssize_t grown_bytes         # of the state and its encoding, since the last commit
    cdef Process paused                 # the server, while it waits for a commit because it holds too much

    def __init__(self, fields, key, ChangeQueue writer not None):
        """Called as the server."""
        self.fields = fields
        self.store_key = key
        self.pid = require_running("a durable server").pid()
        running_process().sender_id = sender_id_of_worker(key)
        self.loaded_revision = 0
        self.writer = writer
        self.extra_fields = {}
        self.encoded = b""
        self.confirmed_s = writer.read_clock()

    def start_from(self, revision, bytes encoded not None):
        """Set the loaded revision, and the bytes with which the next state is compared."""
        self.loaded_revision = revision
        self.encoded = encoded

    def hide(self, server):
        """Hide what the server has from the garbage collector, until ``show``: see process_table.pxi."""
        if require_scheduler("a durable server").hides_processes:
            self.hidden_attributes = server.__dict__
            for each in (self, self.extra_fields, self.hidden_attributes):
                PyObject_GC_UnTrack(<PyObject*>each)

    def show(self):
        for each in (self, self.extra_fields, self.hidden_attributes):
            show_to_collector(each)
        self.hidden_attributes = None

    cpdef bint settle(self, server, Call call, reply) except -1:
        """Called after each message. Return whether ``reply`` is held, because a change that it may show is not saved.

        Raises:
            EncodeError, StateTooLarge, UsageError: the state cannot be saved; the last one remains.
        """
        self.mark_used()
        self.fields = server._durable              # of another class after ``sys.change_code``
        if type(reply) is Refusal:
            self.on_refusal(server, call, reply)
        if not (self.has_crashed or self.is_in_once):
            if self.unannotated is not None:
                self.unannotated.check(server)
            self.take_state(server)
            self.undo_log = None
            if self.kept_objects is not None:       # the call goes on, and may be refused later
                self.kept_objects = None
                self.on_shared_call(server)
            if self.withheld is not None:
                self.release_withheld()
        return call is not None and self.hold(call, reply)

    def pause_settling(self):
        """Begin a change that must be saved whole or not at all: a ``once`` call, a letter or a ``code_change``.

        Return whether one had begun already. Nothing is settled until ``resume_settling``, so a crash saves no part.
        """
        cdef bint was_in_once = self.is_in_once
        self.is_in_once = 1
        return was_in_once

    def resume_settling(self):
        """The change is whole, and the next ``settle`` takes it."""
        self.is_in_once = 0

    def on_crashed(self):
        """The attributes may be half changed, so the last settled state stays."""
        self.has_crashed = 1

    def on_twin(self):
        """Another instance of the server runs on this node."""
        self.has_twin = 1

    cdef inline int mark_used(self) except -1:
        self.used_s = self.writer.read_clock()
        self.is_sealed = 0
        if self.is_awake:
            move_after(<PyObject*>self, self.order.older)
        return 0

    cpdef take_state(self, server):
        """Queue the current state for the next commit, if it differs from the last one or has rows or mail."""
        cdef bint has_writes = self.has_writes()
        cdef Py_ssize_t size_bytes
        encoded = self.encode_fields(server.__dict__)
        if not has_writes and encoded == self.encoded:
            return
        if len(encoded) > LARGE_STATE_BYTES:
            self.fields.check_size(self.store_key.name, len(encoded))
        if self.indexed is not None and not has_same_objects(self.indexed, server.__dict__):
            self.update_entries(server)
        size_bytes = 2 * (len(encoded) - len(self.encoded))
        if has_writes:
            size_bytes += self.rows.settle()
        if size_bytes != 0 and self.sent_number != NEVER_SENT:
            self.set_grown(max(0, self.grown_bytes + size_bytes))
        self.encoded = encoded
        self.wake_ms = self.next_wake_ms() if self.extra_fields else None
        self.only_checks = self.may_skip_check = 0
        self.change_number += 1
        if self.change_number == self.sent_number + 1:         # else it waits for the next transaction already
            self.writer.save(self)

    cdef inline bint has_writes(self) except -1:
        return self.rows is not None and self.rows.unsettled is not None

    cdef inline void count_held(self, Py_ssize_t size_bytes) noexcept:
        self.held_bytes += size_bytes
        self.writer.held_bytes += size_bytes

    cdef inline void set_grown(self, Py_ssize_t size_bytes) noexcept:
        self.count_held(size_bytes - self.grown_bytes)
        self.grown_bytes = size_bytes

    cpdef bint has_changed(self, server) except -1:
        """Whether the state differs from the last one that was settled."""
        return self.has_writes() or self.encode_fields(server.__dict__) != self.encoded

    cpdef bint has_unsaved(self) except -1:
        """Whether a change or a revision check waits for the store."""
        return self.change_number != self.saved_number and not self.is_refused

    def notify_when_saved(self, Call promise not None):
        """Return ``promise``, which gets its reply when ``has_unsaved`` becomes false."""
        self.waiter = promise
        return promise

    cpdef bint may_be_stale(self) except -1:
        self.writer.read_clock()
        return self.confirmed_s < self.writer.trusted_from_s or self.is_check_due()

    cdef inline bint is_check_due(self) noexcept:
        """Whether it is checked on use, and its last commit or check is too old. Not while the store is late."""
        return (self.is_awake and self.confirmed_s + self.order.check_after_s < self.writer.clock_s
                and not self.writer.is_late)

    cdef inline int check_if_due(self) except -1:
        if self.change_number == self.saved_number and self.is_check_due():
            self.check_revision()
            self.may_skip_check = 1
        return 0

    cdef int check_for_reply(self) except -1:
        """Another program may run this server on the same store, and only the store would tell."""
        cdef bint may_skip = self.may_skip_check or self.change_number == self.saved_number
        if not self.has_twin and self.writer.has_no_news_since(self.confirmed_s):
            return 0
        if self.has_served and not (self.writer.is_late or self.has_crashed):   # the answer to its start shows nothing
            self.check_revision()
            self.may_skip_check = may_skip
        return 0

    cdef int skip_check(self) except -1:
        """The store is late: reply without the check, as a server does whose periodic check is late."""
        self.saved_number = self.change_number
        return self.send_held()

    cdef int check_revision(self) except -1:
        """Hold later replies until the store has confirmed that no other instance has saved a later state."""
        if self.change_number == self.sent_number:  # else the commit of the queued change shows that
            self.only_checks = 1
            self.change_number += 1
            self.writer.save(self)
        elif self.change_number == self.saved_number:   # a check that was skipped is still queued
            self.change_number += 1
        self.may_skip_check = 0
        return 0

    def check_now(self):
        """Hold the next replies until the store has confirmed this instance."""
        self.check_revision()

    def check_if_old(self):
        """Ask for the check that a message would cause by now. Replies do not wait for it while the store is late."""
        self.writer.read_clock()
        self.check_if_due()

    def confirm(self, Call promise not None):
        """Reply to ``promise`` when the store has confirmed this instance; it fails if that is stale."""
        self.check_revision()
        self.hold(promise, None)

    def count_owed_replies(self, Call refused):
        """Return how many other calls the server has taken without giving their replies yet."""
        cdef Process process = require_scheduler("count_owed_replies()").find_pid(self.pid)
        cdef Py_ssize_t count = 0
        cdef Call call
        for call in (deferred_calls(self.pid) | {running_call(process, self)}) - {None, refused, self.receipt}:
            count += call.state == OPEN and not call.is_held
        return count

    def is_running_now(self):
        """Whether the caller is a handler of this server."""
        return is_in_process() and running_process().id == self.pid.id

    cdef bint hold(self, Call call, object reply) except -1:
        """Hold a reply until all changes that are settled now are saved; return whether there are any."""
        cdef Py_ssize_t size_bytes
        if self.confirmed_s < self.writer.trusted_from_s:
            if not is_system_call(call):
                self.check_revision()
        elif self.writer.is_alone:
            if self.change_number <= max(self.sent_number, self.saved_number) and not is_system_call(call):
                self.check_for_reply()          # else a request that is still to be sent will confirm it
        elif self.is_check_due() and not is_system_call(call):
            self.check_if_due()
        if self.change_number == self.saved_number:
            return False
        size_bytes = held_bytes_of(call, reply)
        if self.held is None:
            self.held = []
        self.held.append((self.change_number, call, reply, size_bytes))
        self.count_held(size_bytes)
        return True

    cdef bint withhold(self, server, Call call, object reply) except -1:
        """Hold a reply that may show a partial change of a ``once`` call until it ends; return whether it is held."""
        if not self.is_in_once or self.has_crashed or not self.has_changed(server):
            return False
        if self.withheld is None:
            self.withheld = []
        self.withheld.append((call, reply))
        return True

    cdef int release_withheld(self) except -1:
        cdef Call call
        withheld, self.withheld = self.withheld, None
        for call, reply in withheld:
            call.is_held = self.hold(call, reply)
            if not call.is_held:
                call.reply_with(reply)
        return 0

    def fail_withheld(self, error):
        """Fail the withheld replies, because the ``once`` call has not returned."""
        cdef Call call
        withheld, self.withheld = self.withheld, None
        for call, _ in withheld or ():
            call.is_held = 0
            call.fail_with(error)

    def encode_now(self, server):
        """Return the present state, without settling it."""
        return self.encode_fields(server.__dict__)

    cdef bytes encode_fields(self, dict attributes):
        cdef dict state = self.extra_fields.copy()
        try:
            for name in <tuple>self.fields.names:
                state[name] = attributes[name]
            if not self.has_notes:
                encoded, self.has_notes = encode_stored(state)
                if not self.has_notes:
                    return encoded
            return self.fields.encode(state)
        except (KeyError, EncodeError) as error:
            raise self.fields.problem(attributes, error) from None

    cpdef last_change(self, type change_type):
        """Return the present state as a ``change_type``, which is a named tuple."""
        cdef Pid pid = self.pid                     # nodes without a name have the same pids, and may share a file
        if self.rows is None:
            instance_name = f"<{pid.node} {<uint32_t>pid.id}.{pid.id >> 32}> {pid.incarnation}"
        else:
            instance_name = self.rows.instance_name
        cdef tuple values = (self.store_key, instance_name, self.loaded_revision, self.fields.version,
                             self.encoded, self.wake_ms)
        require_named_tuple(change_type)
        return new_named_tuple(change_type, PySequence_Fast_ITEMS(values), len(values))

    def on_answer(self, answer, *, is_unsure=False):
        """Take the store's answer to the last change or revision check, or a failed periodic check.

        Args:
            answer: True, False or an error; None if the store refuses the change now, but may have committed it before.
            is_unsure: the answer to an earlier try was lost, so the same holds for an error.
        """
        if answer is None:
            self.on_answer_lost()
        elif answer and not isinstance(answer, Exception):
            self.on_saved()

    cpdef on_saved(self):
        """Send the replies that waited for the change ``sent_number``."""
        self.saved_number = self.sent_number
        if self.is_change_sent:
            self.stored_number = max(self.stored_number, self.sent_number)
            self.is_stored = 1
        self.confirmed_s = max(self.confirmed_s, self.writer.asked_s)
        self.unretried_count -= self.sent_unretried_count
        self.sent_unretried_count = 0
        self.set_grown(0)
        if self.rows is not None:
            self.rows.on_saved()
        self.send_held()

    cdef int send_held(self) except -1:
        cdef Call call
        cdef Py_ssize_t size_bytes, count = 0
        cdef list held = self.held
        if self.change_number == self.saved_number:
            self.may_skip_check = 0
        if self.paused is not None:
            end_store_pause(self)
        if self.waiter is not None:             # first, so that a server that stops has exited when its caller goes on
            self.end_wait()
        if held is not None:
            for change, call, reply, size_bytes in held:
                if <uint64_t>change > self.saved_number:
                    break
                self.count_held(-size_bytes)
                send_committed(self.writer, call, reply, size_bytes)
                count += 1
            if count == len(held) and self.held is held:
                self.held = None                # an empty list for each server would take time to collect
            else:
                del held[:count]
        return 0

    cdef int end_wait(self) except -1:
        """Complete the promise of ``notify_when_saved`` if nothing is left to save."""
        if self.waiter is None or self.change_number != self.saved_number:
            return 0
        if not self.waiter.done():             # else the waiting process was killed
            (<Call>self.waiter).reply_with(None)
        self.waiter = None
        return 0

    def on_answer_lost(self):
        """The change ``sent_number`` may be committed, whatever the store has answered to its retry."""
        if not self.is_refused:
            self.stored_number = max(self.stored_number, self.sent_number)

    def on_deleting(self):
        """The running handler may have deleted the state, so its call must not fail as one that had no effect."""
        cdef Call call = running_call(require_scheduler("forget()").find_pid(self.pid), self)
        if call is not None:
            call.changes_before = 0
            self.stored_number = max(self.stored_number, 1)

    def on_refused(self, error, partly_saved_error):
        """The store has refused a change. Fail the held calls as ``fail_held`` does, and hold all later replies."""
        self.is_refused = 1
        self.may_skip_check = 0
        self.fail_held(error, partly_saved_error)
        self.saved_number = self.change_number
        self.end_wait()
        self.change_number += 1
        self.sent_number = NEVER_SENT

    def count_lost_messages(self):
        """The store has refused a change. Return how many messages this instance takes along that nobody retries.

        The plain casts in its mailbox do not count, because ``hand_over_casts`` reports them.
        """
        cdef Process process = require_scheduler("count_lost_messages()").find_pid(self.pid)
        cdef Py_ssize_t count = self.unretried_count
        if process is not None:
            count += self.receipt is None and is_unretried(process.current_message)
            for message in ring_list(&process.mailbox):
                count += is_unretried(message) and not isinstance(message, Cast)
        return count

    def on_deleted(self):
        """The server has deleted its saved state. Its replies need no revision check, and no later change is saved."""
        self.confirmed_s = float("inf")
        self.has_crashed = 1

    def fail_held(self, error, partly_saved_error):
        """Fail all calls whose reply is held.

        Args:
            partly_saved_error: for a call that may have made an earlier change too, which is saved.
        """
        cdef Call call
        held, self.held = self.held, None
        self.set_grown(0)
        self.count_held(-self.held_bytes)
        if self.paused is not None:
            end_store_pause(self)
        for _, call, _, _ in held or ():
            call.is_held = 0
            call.fail_with(error if self.stored_number <= call.changes_before else partly_saved_error)


@cython.final
@cython.internal
cdef class Submission(CommitTracker):
    """A change that no server has made: see ``ChangeQueue.add_change``."""
    cdef object change
    cdef Py_ssize_t size_bytes
    cdef object answer                  # a future

    def on_answer(self, answer, *, is_unsure=False):
        if self.answer.done():                  # the node stops
            return
        if isinstance(answer, Exception):
            self.answer.set_exception(answer)
        else:
            self.answer.set_result(bool(answer))


def on_saved_all(states):
    """Call ``on_saved`` of each server in a committed transaction."""
    cdef CommitTracker state
    for state in states:
        if type(state) is Submission:
            state.on_answer(True)
        else:
            CommitTracker.on_saved(state)


def on_confirmed_all(states, double asked_s):
    """Record that a request which began at ``asked_s`` has found these servers up to date."""
    cdef CommitTracker state
    for state in states:
        state.confirmed_s = max(state.confirmed_s, asked_s)


def find_unconfirmed(list states not None, double since_s):
    """Return the positions of the servers that have a stored state, and that the store has not confirmed since."""
    cdef CommitTracker state
    return [position for position, state in enumerate(states) if state.is_stored and state.confirmed_s < since_s]
