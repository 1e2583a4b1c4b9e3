"""``python -m zmqcluster`` with very short measurements, which show that ``bench`` works and not how fast."""

import sys

from zmqcluster.__main__ import main
from zmqcluster.tools.bench import measurement

if __name__ == "__main__":
    measurement.WARM_UP_S = measurement.FULL_SPEED_S = measurement.PACED_S = 0.03
    sys.exit(main())
