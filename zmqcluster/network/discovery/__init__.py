"""Discovery: the *topologies*, each of which finds other nodes and connects its node to them.

    discovery.py        the base class of topologies, and the addresses that they find

    local.py            ``Local``: the nodes of one host and user
    node_entries.py     the files through which the nodes of one host find each other
    local_nodes.py      what a node may ask about the entries of its host
    meetings.py         how the Buses of one host connect on need, and their notes of lost messages
    protocol/needs.py   what a Bus has sent, taken or shared
    protocol/dial_plan.py  decides whom a Bus dials, and for whom its messages wait
    end_notes.py        tells the tools which programs have crashed or were killed
    store_notes.py      tells the tools which stores have queues
    static.py           ``Static``: a fixed list
    hosts_file.py       ``HostsFile``: a list in a file that may change
    multicast.py        ``Multicast``: the nodes of one network
    dns.py              the topologies that look up a name in DNS
    dns_lookup.py       the DNS queries of those topologies
    kubernetes.py       ``Kubernetes``: the pods that the API server lists
    etcd.py             ``EtcdDiscovery``: the addresses in an etcd
"""
