"""The launcher, which supervises OS processes for ``up``, ``node --processes`` and ``node --reload``.

A *program* is one supervised command, together with the processes that it starts. A *stage* is a list of programs that
are stopped together, such as the copies of one entry of a Procfile.

    protocol/         the rules: restarts, the order of starts and stops, and whether messages were lost
    launcher.py       applies the rules to real processes, signals and timers
    program_run.py    starts one program, and the guardian that ends the programs if the launcher is killed
    source_files.py   notices that a Python file has changed
    procfile.py       reads a Procfile, and turns its commands into the arguments of a shell
    output.py         prints the lines of all programs, each with its program's name
"""
