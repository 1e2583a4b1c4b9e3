"""Prints the sentences of the dashboard whenever they change: python -m tests.support.web.dashboard_reader NODE"""

from __future__ import annotations

import sys

from zmqcluster.ids import NodeName
from zmqcluster.runtime.current_node import node
from zmqcluster.tools.dashboard.watch import ClusterWatch
from zmqcluster.tools.monitoring.hidden_node import run_hidden_node


async def main(target: str) -> None:
    shown = ""
    async for view in ClusterWatch(node(), [target]).views():
        text = " ".join(f"{sentence.what} {sentence.more}" for sentence in view.sentences)
        if text != shown:
            print(text, flush=True)
            shown = text


if __name__ == "__main__":
    run_hidden_node(main, sys.argv[1], peer=NodeName.parse(sys.argv[1]), purpose="reader")
