"""Random faults of the simulated network, and its settings."""

import random

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.testing.simulated_network import Conditions, SeededFaults


def test_faults_when_the_seeds_are_equal_then_so_are_all_choices() -> None:
    def choices(seed: int) -> list[object]:
        faults = SeededFaults(random.Random(seed), Conditions())
        return [
            choose()
            for _ in range(50)
            for choose in (
                lambda: faults.latency_ms("a", "b"),
                lambda: faults.gossip_ms("a", "b"),
                faults.outlives_cut,
                faults.gives_up_ms,
                lambda: faults.kept(10),
            )
        ]

    assert choices(1) == choices(1)
    assert choices(1) != choices(2)
    assert None in choices(1)


@pytest.mark.parametrize("wrong", [{"gossip_loss": 1.5}, {"latency_ms": (3, 1)}, {"retry_ms": (-1, 1)}])
def test_conditions_when_a_value_is_out_of_range_then_config_error(wrong: dict[str, object]) -> None:
    with pytest.raises(ConfigError, match=next(iter(wrong))):
        Conditions(**wrong)  # type: ignore[arg-type]
