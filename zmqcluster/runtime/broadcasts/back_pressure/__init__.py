"""Back-pressure: a subscription that is full makes its publishers wait.

    publisher.py   the room that this node has in the subscriptions of any node
    subscriber.py  the room that the subscriptions of this node give

A call of ``publish`` takes its room in native/bus/admission.pxi, and waits for room in bus/waiting_calls.py.

A plain ``publish`` counts nothing until a subscription is full, and then needs an *allowance*:

    publisher                                   subscriber
                                  <──Holding───────  the topics whose subscriptions *hold*: make their publishers wait
    sends without counting        ────────────────>
                                  <──BacklogState──  one subscription is full
    a caller has to wait          ──RoomWanted────>
                                  <──Room──────────  as the reader takes messages
                                  <──BacklogState──  the subscription has room again, or is unread, or has ended

With ``wait=True``, each message needs a place in a *window*, and is then *protected*: nothing drops the message.

    first needs a peer in a scope ──WindowsWanted─>
                                  <──WindowState───  for each subscription, and after each change
    sends protected messages      ────────────────>
                                  <──Credit────────  when the reader has freed a part of the window
    a caller has to wait          ──CreditWanted──>  credit at once, or as soon as one message is freed
    makes no progress             ──Stalled───────>  see protocol/wait_cycles.py

The subscriptions of the publisher's own node take part in the same way, without a link.
"""
