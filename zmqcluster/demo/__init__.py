"""The demo of ``python -m zmqcluster demo``: a cluster that processes donations, and loses a node meanwhile.

    finance.py  the application, as a program of yours would have it
    node.py     a node that runs the demo's application in an OS process
    nodes.py    the OS processes, as the parent starts and kills them
    run.py      one run: which donation goes where, the kill, and what is counted
    reader.py   reads files of donations; donations.csv is the sample
    report.py   progress and result as text
    program.py  the program that ``python -m zmqcluster demo`` runs, with the dashboard of its nodes
    partition/  the programs of the lab, which differ in what a worker does during a partition

It uses the package as any program does, through its public names. ``import zmqcluster`` does not import it.
"""
