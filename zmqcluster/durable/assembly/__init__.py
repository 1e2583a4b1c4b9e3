"""Assembly: puts the parts of durable servers together. It may import all other folders, and none imports it.

    durable_class.py    for a class: the object that ``durable=`` gives it, and the checks of its definition
    writer_process.py   for a node: the process that commits, and runs the background work between the commits
"""
