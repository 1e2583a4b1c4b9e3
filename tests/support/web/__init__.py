"""The browser, and the nodes and sites that it shows."""
