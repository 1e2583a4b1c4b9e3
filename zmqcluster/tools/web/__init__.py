"""Web pages of the package: the server that only the user can open, and the modules and styles that all pages share.

The extra ``zmqcluster[dashboard]``.

    server.py  the HTTP server on loopback
    pages.py   the ASGI application of a page, and its access control: a token, then a cookie
    edge.py    an edge in the picture of a cluster
    shared/    the scripts and styles of all pages
"""
