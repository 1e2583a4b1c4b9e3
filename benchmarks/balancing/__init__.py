"""The wait of requests for a free server, beside the load-balancing broker of ZeroMQ's guide."""
