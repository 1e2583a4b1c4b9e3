"""A client for etcd, which discovery and the strong registry share. It needs the extra ``zmqcluster[etcd]``.

    settings.py      ``Etcd``: where the cluster is, and how to log in
    client.py        the requests, through etcd's JSON gateway
    transactions.py  transactions, their results and their errors
"""
