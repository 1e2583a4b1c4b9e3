"""The launcher's protocol cores.

    supervision.py  when a program is restarted, and in which order the programs start and stop
    audit.py        decides from the programs' reports whether messages were lost
"""
