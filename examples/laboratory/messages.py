from dataclasses import dataclass


@dataclass
class ScanPoint:
    number: int
    wavelength_nm: int
    absorbance: float
