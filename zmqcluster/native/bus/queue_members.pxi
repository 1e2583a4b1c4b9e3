# Gives a message to one member of each queue of its topic: the one with the least outstanding work.
#
# runtime/broadcasts/protocol/queue_table.py knows the members, and runtime/broadcasts/addressing.py decides about full
# links and first broadcasts.

cdef int64_t FULL_LOAD = 1LL << 40        # more than any outstanding work


cdef class BaseMember:
    """What this publisher has assigned to one member."""
    cdef readonly str node
    cdef readonly object address        # of the subscription, among those of its node
    cdef public int64_t outstanding_count
    cdef public int64_t protected_count  # of the outstanding messages, those up to the last protected one
    cdef public int64_t allowed_count   # it is full when this is used up: see runtime/broadcasts/back_pressure
    cdef int64_t last_turn
    cdef BroadcastLink link             # see ``link_of``
    cdef int64_t links_version

    def __init__(self, str node not None, address, int64_t last_turn):
        self.node = node
        self.address = address
        self.last_turn = last_turn
        self.allowed_count = sys.maxsize
        self.links_version = STALE_LINKS


cdef class BaseQueueTable:
    """The base of the table of members."""
    cdef public int64_t version         # changes with the members, so that each route finds its queues again
    cdef int64_t turn

    def pick(self, members):
        """Count a broadcast for the member with the least outstanding work. Equal ones take turns."""
        return pick_member(self, list(members))


cdef BaseMember pick_member(BaseQueueTable choice, list members):
    cdef BaseMember chosen = None, member
    cdef int64_t load, chosen_load = 0
    for member in members:
        load = member.outstanding_count if member.allowed_count > 0 else FULL_LOAD - member.allowed_count
        if chosen is None or load < chosen_load or (load == chosen_load and member.last_turn < chosen.last_turn):
            chosen = member
            chosen_load = load
    if chosen is None:
        raise ValueError("the queue has no member")
    choice.turn += 1
    chosen.last_turn = choice.turn
    chosen.outstanding_count += 1
    chosen.allowed_count -= 1
    return chosen


cdef class BaseAddressing:
    """_core.pyi declares the hooks that a subclass defines."""
    cdef Scheduler scheduler
    cdef readonly BaseQueueTable table
    cdef readonly dict links            # by node
    cdef readonly dict limits           # by scope, while anything is full: see admission.pxi
    cdef public bint has_unassigned     # among the first broadcasts

    def __init__(self, Scheduler scheduler not None, BaseQueueTable table not None, dict links not None):
        self.scheduler = scheduler
        self.table = table
        self.links = links
        self.limits = {}

    def assign(self, str scope not None, list members not None, Delivery message not None, uint64_t sender):
        """Send a message to one of the members of a queue."""
        assign_to_member(self, scope, Route(message.topic), members, message, sender, message.is_protected)


cdef inline BroadcastLink link_of(BaseAddressing addressing, BaseMember member):
    """Return None for a member on this node, or if the session has ended."""
    if member.links_version != links_version_of(addressing.scheduler):
        member.link = addressing.links.get(member.node)
        member.links_version = links_version_of(addressing.scheduler)
    return member.link


cdef inline bint has_waiting_broadcasts(Scheduler scheduler) noexcept:
    return scheduler.publisher is not None and scheduler.publisher.is_reviewing


cdef bint may_have_full_member(BaseAddressing addressing, list members) except -1:
    """A quick test that never misses a full link."""
    cdef BaseMember member
    if not has_waiting_broadcasts(addressing.scheduler):
        return False
    for member in members:
        link = link_of(addressing, member)
        if link is not None and may_be_full(link):
            return True
    return False


cdef int check_room_of_queues(Routes routes, Route route, bint can_wait) except -1:
    """Raises LinkBusy."""
    if not has_waiting_broadcasts(routes.scheduler):
        return 0
    for members in route.queues.values():
        if may_have_full_member(routes.addressing, <list>members):
            routes.addressing.check_room(members, can_wait)
    return 0


cdef int assign_to_queues(Routes routes, Route route, Delivery message) except -1:
    """Give each queue the broadcast that the running code has just made."""
    cdef BaseAddressing addressing = routes.addressing
    cdef dict queues = route.queues
    if addressing.has_unassigned and addressing.defers_first(routes.scope, queues):
        return 0
    note_assigned(routes, queues)
    for members in queues.values():
        assign_to_member(addressing, routes.scope, route, <list>members, message, running_id(), False)
    return 0


cdef inline int note_assigned(Routes routes, dict queues) except -1:
    """These queues get the newest broadcast now, and must not get it again among the first broadcasts."""
    cdef Publisher publisher = routes.scheduler.publisher
    if publisher is not None and keeps_first(publisher.histories, routes.scope):
        publisher.histories.assigned_queues[publisher.histories.last_number] = queues
    return 0


cdef int assign_to_member(BaseAddressing addressing, str scope, Route route, list members, Delivery message,
                          uint64_t sender, bint is_protected) except -1:
    cdef list preferred = members
    if may_have_full_member(addressing, members):
        preferred = addressing.candidates(members, sender, message.can_wait)
    cdef BaseMember member = pick_member(addressing.table, preferred)
    if send_to_member(addressing, scope, route, member, message, sender, is_protected):
        return 0
    members = [each for each in members if each is not member]
    return assign_to_member(addressing, scope, route, members, message, sender, is_protected) if members else 0


cdef inline bint send_to_member(BaseAddressing addressing, str scope, Route route, BaseMember member, Delivery message,
                                uint64_t sender, bint is_protected) except -1:
    """Send a message that counts as outstanding. Return False if an earlier send has ended the member's session."""
    cdef bint is_sent = True
    cdef BroadcastLink link = link_of(addressing, member)
    if link is None and member.node != addressing.scheduler.node:
        return False
    if is_protected:
        member.protected_count = member.outstanding_count
    if link is not None:
        link.totals.add_one(scope)
        if is_protected and link.gives_credit:
            send_protected(link, protected_head(scope, route, member.address), message, sender)
        elif is_protected:
            send_protected(link, addressed_head(scope, route, member.address), message, sender)
        elif not message.can_wait:
            head = unpaced_heads_of(route).get(scope, route, member.address)
            is_sent = send_unless_full(link, scope, None, head, message, sender)
        elif may_be_full(link) and addressing.waits_for_member(member):
            send_protected(link, addressed_head(scope, route, member.address), message, sender)
        else:
            is_sent = send_unless_full(link, scope, None, addressed_head(scope, route, member.address), message, sender)
        if not is_sent:
            addressing.scheduler.call_hook("on_overload", ("broadcast_dropped", member.node, 1))
        pause_if_ahead(link.connection, running_id())
    elif scope in addressing.scheduler.routes:
        message.publisher = addressing.scheduler.node
        deliver_to_address(<Routes?>addressing.scheduler.routes[scope], member.address, message)
    if (not is_sent or is_gap(message)) and member.outstanding_count > 0:
        member.outstanding_count -= 1
    return True
