"""Assembly: puts the parts of durable servers together. It may import all other folders, and none imports it.

    durable_class.py    the object that ``durable=`` gives a class, and the checks of the class's definition
    writer_process.py   the node's process that commits, and runs the background work between the commits
"""
