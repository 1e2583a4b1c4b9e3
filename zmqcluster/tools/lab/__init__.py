"""Partition lab of ``python -m zmqcluster lab``: fault injection into a simulated cluster, in the browser.

    page ──script of faults──> app ──> watched_run, in a process of its own ──> simulated_run
         <──────────────────── frames, story, pytest file ───┘

A run has no state: an action at 2.5 s adds a line to the script, which then reruns from the seed. Moving through time
only moves through the frames.

    app.py            the web application, which starts an OS process for each run
    page/             the lab's HTML, styles and scripts
    script.py         the program and the faults of a run, and their times

    watched_run.py    loads the program, reports the progress of the run, and stops the run at its limits
    simulated_run.py  executes a script in virtual time
    answer.py         what the process of a run returns to the page, with a test that repeats the run

    frame.py          the state of all nodes at one moment
    sentences.py      says what has become of workers and names at one moment of a run
    story.py          the events of a run, in order of time
"""
