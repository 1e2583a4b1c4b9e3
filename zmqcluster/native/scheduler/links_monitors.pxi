# Links, monitors and exit signals, between processes of one node or of two.
#
# A local process is changed directly; for a remote one an envelope is sent over its PeerConnection, see
# peer_connection.pxi. Both ends store a link or monitor in their ``extras``, so each can tell the other when it ends.

cdef inline dict dict_of_ids():
    """Return a dict for pids, refs and names. It is hidden from the garbage collector, which would look at each one."""
    cdef dict ids = {}
    PyObject_GC_UnTrack(<PyObject*>ids)
    return ids


cdef int link_local(Process one, Pid one_pid, Process other, Pid other_pid) except -1:
    if one.ensure_extras().links is None:
        one.extras.links = dict_of_ids()
    if other.ensure_extras().links is None:
        other.extras.links = dict_of_ids()
    one.extras.links[other_pid] = None
    other.extras.links[one_pid] = None
    return 0


cdef int link_pid(Process process, Pid pid) except -1:
    cdef Scheduler scheduler = process.scheduler
    cdef Process other
    cdef PeerConnection connection
    if not scheduler.is_local(pid):
        if process.ensure_extras().links is None:
            process.extras.links = dict_of_ids()
        if pid in process.extras.links:
            return 0
        connection = connection_for(scheduler, pid)
        process.extras.links[pid] = None
        if connection is None:
            deliver_exit(process, pid, NoConnection(pid.node), True)
        else:
            connection.send_link(process, pid)
        return 0
    other = scheduler.find_any_pid(pid)
    if other is process:
        return 0
    if other is None:
        deliver_exit(process, pid, NoProcess(), False)
    else:
        link_local(process, process.pid(), other, other.pid())
    return 0


cdef int unlink_pid(Process process, Pid pid) except -1:
    cdef Scheduler scheduler = process.scheduler
    cdef Process other
    cdef PeerConnection connection
    if process.extras is None or process.extras.links is None or pid not in process.extras.links:
        return 0
    del process.extras.links[pid]
    if scheduler.is_local(pid):
        other = scheduler.find_pid(pid)
        if other is not None and other.extras is not None and other.extras.links is not None:
            other.extras.links.pop(process.pid(), None)
    else:
        connection = scheduler.connections.get(pid.node)
        if connection is not None:
            connection.send_unlink(process, pid)
    return 0


cdef int send_exit(Scheduler scheduler, object sender, Pid pid, object reason) except -1:
    """Send the exit signal of ``exit(pid, reason)``, with ``sender`` as its source."""
    cdef PeerConnection connection
    if scheduler.is_local(pid):
        return deliver_exit(scheduler.find_any_pid(pid), sender, reason, False)
    connection = connection_for(scheduler, pid)
    if connection is not None:
        is_ours = type(sender) is Pid and scheduler.is_local(<Pid>sender)
        id = sender.id if is_ours else 0
        connection.send_exit(sender_id_of(connection, id), id, pid, reason, False)
    return 0


cdef int deliver_exit(Process process, object sender, object reason, bint linked) except -1:
    """Apply an exit signal to the process that receives it. ``linked``: it came over a link. Source: erlang:exit/2."""
    cdef ProcessExtras extras
    if process is None or process.exited or (process.exiting and (linked or type(reason) is not Kill)):
        return 0
    if linked:
        if process.extras is None or process.extras.links is None or sender not in process.extras.links:
            return 0                            # unlinked in the meantime
        del process.extras.links[sender]
    elif may_owe_replies(process.scheduler):
        process.ensure_extras().ended_by = sender
    if type(reason) is Kill and not linked:
        return begin_exit(process, Killed())
    extras = process.extras                     # may be None, and Cython would not notice
    if not linked and extras is not None and extras.end_callbacks is not None and is_stopper(process, sender):
        run_end_callbacks(process, True)
    if process.bits.traps_exits:
        message = Exit.__new__(Exit)
        (<Exit>message).pid = sender
        (<Exit>message).reason = reason
        hide_plain_signal(message, reason)
        return deliver(process, message)
    if type(reason) is Normal and (linked or sender != process.pid()):
        return 0
    if not linked and is_stopper(process, sender):
        process.flags |= HAS_STOPPER
    if type(reason) is Shutdown and is_stopper(process, sender) and begin_graceful_stop(process, reason, linked):
        return 0
    return begin_exit(process, reason)


cdef bint is_stopper(Process process, object sender) except -1:
    """Whether ``sender`` is the parent of the process, or its node. Both kill it if it has not ended in time."""
    if type(sender) is not Pid:
        return False
    return (<Pid>sender).id == 0 or process.parent == sender


cdef Ref monitor_local(Process watcher, Process watched, object what):
    cdef Scheduler scheduler = watcher.scheduler
    cdef Ref ref = scheduler.make_ref()
    if watcher is watched:
        return ref
    if watched.ensure_extras().watchers is None:
        watched.extras.watchers = dict_of_ids()
    if watcher.ensure_extras().monitors is None:
        watcher.extras.monitors = dict_of_ids()
    watched.extras.watchers[ref] = watcher.pid()
    watcher.extras.monitors[ref] = watched.pid() if type(what) is Pid else (what, watched.pid())
    return ref


cdef Ref monitor_dest(Process watcher, object dest):
    cdef Scheduler scheduler = watcher.scheduler
    cdef Process watched = None
    cdef Ref ref
    dest = resolve(dest)
    if dest is not None:
        if is_remote(scheduler, dest):
            return monitor_remote(watcher, dest)
        watched = find_local(scheduler, dest)
        if type(dest) is str:
            dest = (dest, scheduler.node)
    if watched is not None:
        return monitor_local(watcher, watched, dest)
    ref = scheduler.make_ref()
    deliver_down(watcher, ref, dest, NoProcess())
    return ref


cdef Ref monitor_remote(Process watcher, object dest):
    cdef Scheduler scheduler = watcher.scheduler
    cdef Ref ref = scheduler.make_ref()
    cdef PeerConnection connection = connection_for(scheduler, dest)
    if connection is None:
        scheduler.hooks.why_unreachable(node_of(dest))
        deliver_down(watcher, ref, dest, NoConnection(node_of(dest)))
    else:
        connection.send_monitor(watcher, ref, dest)
    return ref


cdef int deliver_down(Process watcher, Ref ref, object what, object reason) except -1:
    """Deliver the Down message of a monitor that has fired."""
    cdef Down message = Down.__new__(Down)
    end_alias(watcher, ref, WITH_MONITOR)
    message.ref = ref
    message.object = what
    message.reason = reason
    hide_plain_signal(message, reason)
    return deliver(watcher, message)


cdef int hide_plain_signal(object message, object reason) except -1:
    """Hide a signal from the garbage collector if its reason refers to nothing: 100,000 may come at once."""
    if reason is NORMAL or type(reason) in (Killed, NoProcess, Normal) \
            or (type(reason) is Shutdown and (reason.detail is None or type(reason.detail) is str)):
        PyObject_GC_UnTrack(<PyObject*>message)
    return 0


cdef bint demonitor_ref(Process watcher, Ref ref) except -1:
    """Remove a monitor; return whether it still existed."""
    if watcher.extras is None or watcher.extras.monitors is None:
        return False
    what = watcher.extras.monitors.pop(ref, None)
    if what is None:
        return False
    end_monitor(watcher, ref, what)
    return True


cdef int end_monitor(Process watcher, Ref ref, object what) except -1:
    """Tell the watched process, or its node, of a monitor that the watcher has no more."""
    cdef Scheduler scheduler = watcher.scheduler
    cdef Process watched
    cdef PeerConnection connection
    if type(what) is tuple and type(what[1]) is Pid:
        what = what[1]
    if type(what) is Pid and scheduler.is_local(<Pid>what):
        watched = scheduler.find_pid(<Pid>what)
        if watched is not None and watched.extras is not None and watched.extras.watchers is not None:
            watched.extras.watchers.pop(ref, None)
    else:
        connection = scheduler.connections.get((<Pid>what).node if type(what) is Pid else what[1])
        if connection is not None:
            connection.send_demonitor(watcher, ref)
    return 0


# --- the end of a process, see process_exit.pxi

cdef int send_exit_signals(Process process, ProcessExtras extras, object reason) except -1:
    """Send EXIT to the links and DOWN to the watchers of a process that has ended, and remove its monitors."""
    if extras.links is not None:
        links, extras.links = extras.links, None
        notify_all(process.scheduler, process, reason, entries_of(links), send_exit_signal)
    if extras.watchers is not None:
        watchers, extras.watchers = extras.watchers, None
        notify_all(process.scheduler, process, reason, entries_of(watchers), send_down_signal)
    if extras.monitors is not None:
        monitors, extras.monitors = extras.monitors, None
        notify_all(process.scheduler, process, reason, entries_of(monitors), end_monitor_of)
    return 0


cdef int end_monitor_of(object watcher, object reason, object entry) except -1:
    return end_monitor(watcher, entry[0], entry[1])


cdef int send_exit_signal(object ended, object reason, object entry) except -1:
    cdef Process process = ended
    cdef Pid link = entry[0]
    cdef Scheduler scheduler = process.scheduler
    cdef PeerConnection connection
    if scheduler.is_local(link):
        return deliver_exit(scheduler.find_pid(link), process.pid(), reason, True)
    connection = scheduler.connections.get((link).node)
    return 0 if connection is None else connection.send_exit(process.sender_id, process.id, link, reason, True)


cdef int send_down_signal(object ended, object reason, object entry) except -1:
    cdef Process watched = ended, watcher
    cdef Scheduler scheduler = watched.scheduler
    cdef PeerConnection connection
    cdef Ref ref = entry[0]
    cdef Pid pid = entry[1]
    if scheduler.is_local(pid):
        watcher = scheduler.find_pid(pid)
        if watcher is not None and watcher.extras is not None and watcher.extras.monitors is not None:
            what = watcher.extras.monitors.pop(ref, None)
            if what is not None:
                deliver_down(watcher, ref, what[0] if type(what) is tuple else what, reason)
    else:
        connection = scheduler.connections.get(pid.node)
        if connection is not None and connection.incarnation == pid.incarnation:
            connection.incoming_monitors.pop(ref, None)
            connection.send_down(watched.sender_id, ref, reason)
    return 0
