"""Partition lab of ``python -m zmqcluster lab``: fault injection into a simulated cluster, in the browser.

    page ──script of faults──> app ──> run_process ──> answer, in a process of its own ──> simulated_run
         <──────────────────── frames, story, pytest file ───┘

A run has no state: an action at 2.5 s adds a line to the script, which then reruns from the seed. Moving through time
only moves through the frames.

    app.py              the web application
    page/               the lab's HTML, styles and scripts
    programs.py         the programs that the lab offers
    script.py           the faults of a run, and their times
    run_process.py      starts the OS process of a run

    answer.py           what the process of a run returns to the page
    own_program.py      loads the user's program
    watched_run.py      reports the progress of a run, and stops the run at its limits
    simulated_run.py    executes a script in virtual time
    recording_store.py  the store of a run, which records the commits that it refuses
    code_place.py       a place in the program's code

    frame.py            the state of all nodes at one moment
    sentences.py        says what has become of workers and names at one moment of a run
    story.py            the events of a run, in order of time
    pytest_file.py      writes a test that repeats a run
"""
