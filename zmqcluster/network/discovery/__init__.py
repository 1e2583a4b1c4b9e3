"""Discovery: the *topologies*, each of which finds other nodes and connects its node to them.

    discovery.py        the base class of topologies
    address.py          the addresses that a topology finds and announces
    host_addresses.py   the addresses of this host

    local.py            ``Local``: the nodes of one host and user
    node_entries.py     the files through which the nodes of one host find each other
    local_nodes.py      what a node may ask about the entries of its host
    hidden_programs.py  notices that programs have yet to restore their files in the run directory
    meetings.py         how the Buses of one host connect on need
    protocol/needs.py   what a Bus has sent, taken or shared
    protocol/dial_plan.py  decides whom a Bus dials, and for whom its messages wait
    entry_cache.py      the entries of the run directory that a node has read
    loss_notes.py       tells a subscriber that did not answer that it has lost messages
    end_notes.py        tells the tools which programs have crashed or were killed
    store_notes.py      tells the tools which stores have queues
    static.py           ``Static``: a fixed list
    hosts_file.py       ``HostsFile``: a list in a file that may change
    multicast.py        ``Multicast``: the nodes of one network
    dns.py              the topologies that look up a name in DNS
    dns_lookup.py       the DNS queries of the topologies
    kubernetes.py       ``Kubernetes``: the pods that the API server lists
    kubernetes_pods.py  reads the answers of the Kubernetes API server
    etcd.py             ``EtcdDiscovery``: the addresses in an etcd
"""
