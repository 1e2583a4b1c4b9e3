"""Discovery: the *topologies*, each of which finds other nodes and connects its node to them.

    discovery.py        their base class
    address.py          what a topology finds, and what it announces
    host_addresses.py   the addresses of this host

    local.py            ``Local``: the nodes of one host and user
    node_entries.py     the files through which these find each other
    local_nodes.py      what a node may ask of those files
    hidden_programs.py  notices that programs have yet to restore their files
    meetings.py         how the Buses among them connect on need
    protocol/needs.py   what a Bus has sent, taken or shared
    protocol/dial_plan.py  decides whom it dials, and for whom its messages wait
    entry_cache.py      the entries that it has read
    loss_notes.py       tells a subscriber that did not answer of a loss
    static.py           ``Static``: a fixed list
    hosts_file.py       ``HostsFile``: a list in a file that may change
    multicast.py        ``Multicast``: the nodes of one network
    dns.py              the topologies that look up a name in DNS
    dns_lookup.py       their queries
    kubernetes.py       ``Kubernetes``: the pods that the API server lists
    kubernetes_pods.py  reads its answers
    etcd.py             ``EtcdDiscovery``: the addresses in an etcd
"""
