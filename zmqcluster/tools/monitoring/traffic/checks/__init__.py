"""The checks that findings.py runs. Each yields the findings of one kind, or of a few, in a summary.

    finding.py      ``Finding``, and the phrases that all checks share
    links.py        nodes that do not answer or are not connected, and full links
    publishers.py   publishers that are gone or silent
    subscribers.py  subscribers that are slow or late, do not read, have had gaps, or get wrong types
    functions.py    served functions and handlers that are missing, hang, fail or time out
    queues.py       stored messages that have failed, or have no member or no queue
    servers.py      servers that are down, or keep crashing
    names.py        topics and subscriptions that do not meet
    similarity.py   whether one name may be a slip for another
"""
