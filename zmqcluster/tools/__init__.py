"""The tools with which people watch, operate and test a cluster.

    commands/    the command line
    launcher/    starts, restarts and stops OS processes, for ``up`` and ``node``
    monitoring/  what a node tells about itself, to the commands, the dashboard and Prometheus
    dashboard/   one page that shows the traffic, the workers and what is wrong
    gateway/     connects plain ZeroMQ programs with a Bus
    bench/       measures the Bus beside plain pyzmq
    lab/         injects faults into a simulated cluster, in the browser
    web/         the web server and the styles that the dashboard and the lab share
    pyinstaller/  the hook with which PyInstaller packs a program
"""
