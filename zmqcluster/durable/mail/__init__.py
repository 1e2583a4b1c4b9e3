"""Mail: stored messages to durable servers, which are handled exactly once.

A *letter* is such a message, and an *inbox* is the letters that wait for one server. A *hint* tells a server to read
its inbox. Hints only make delivery punctual, and may be lost.

A handler's ``on_commit`` adds a letter to the handler's change. That change has a number, and the store inserts its
letters once for each number, if it accepts the change. ``enqueue`` makes such a change for the node, and
``enqueue.using`` inserts the letter on the user's own connection instead. After the commit each receiver gets a hint.
It reads a page of its inbox, in one query with the other servers of its node. The commit of its handler deletes the
letter. If the handler fails, the commit schedules a retry, returns the letter to its sender, or *parks* it for an
operator.

    letter.py          the stored form of a letter, and its sending from a handler
    enqueuer.py        commits the letters that a node sends from outside its servers
    transactional/     inserts a letter in a transaction of the user
    inbox.py           reads the letters of a running server, and delivers each letter to its handler
"""
