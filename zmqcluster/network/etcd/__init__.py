"""A client for etcd, which discovery and the strong registry share. It needs the extra ``zmqcluster[etcd]``.

    settings.py      ``Etcd``: where the cluster is, and how to log in
    client.py        the requests to etcd, through its JSON gateway
    transactions.py  etcd's transactions, their results and their errors
"""
