"""A simulated oven, in place of a vendor's SDK. Its calls block, as those of a real one do."""

import random
import time

ROOM_CELSIUS = 20.0


class Oven:
    def __init__(self, measurement_s: float = 0.05) -> None:
        self.is_heating = False
        self.is_lamp_on = False
        self._measurement_s = measurement_s
        self._celsius = ROOM_CELSIUS

    def read_temperature(self) -> float:
        time.sleep(self._measurement_s)
        self._celsius += 0.5 if self.is_heating else 0.01 * (ROOM_CELSIUS - self._celsius)
        return self._celsius + random.gauss(0, 0.01)

    def read_absorbance(self, wavelength_nm: int) -> float:
        time.sleep(4 * self._measurement_s)
        return 1 / (1 + ((wavelength_nm - 520) / 40) ** 2)
