"""Web pages of the package: the server that only the user can open, and the modules and styles that all pages share.

The extra ``zmqcluster[dashboard]``.

    server.py  the HTTP server on loopback
    access.py  the access control of the HTTP server: a token, then a cookie
    pages.py   the ASGI application of a page
    edge.py    an edge in the picture of a cluster
    shared/    the scripts and styles of all pages
"""
