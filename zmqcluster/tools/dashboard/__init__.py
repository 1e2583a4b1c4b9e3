"""Dashboard: one page that says in sentences what is wrong in a cluster, and shows its traffic and its workers.

    python -m zmqcluster dashboard a                     beside the cluster, on loopback
    app.mount("/cluster", zc.dashboard.app(token))       in a web application that is a node itself

    page <──server-sent events── app <── ClusterHistory <── NodeReport of each node, once a second while a page is open

It is read-only, and needs the extra ``zmqcluster[dashboard]``.

    application.py      the dashboard's page and endpoints
    watch.py            polls the nodes and the stores; also once, for the commands ``topics`` and ``doctor``

    cluster_history.py  the last two minutes of the cluster
    bus_history.py      the last two minutes of topics, services and gaps
    worker_history.py   the recent calls, and the counts of each kind of workers
    merged_events.py    the events of all nodes, in one list

    view.py             all that the page shows at one moment
    sentences.py        says what is wrong, the worst first
    page/               the HTML, the styles and the scripts
"""
