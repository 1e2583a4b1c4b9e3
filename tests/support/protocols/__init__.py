"""Protocol cores without processes or sockets, and the networks and models that drive them."""
