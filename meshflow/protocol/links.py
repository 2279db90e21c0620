"""What a member says about its link to the rest of the mesh (`docs/internals/network.md#slow-links`)."""

from typing import NamedTuple

FAR_S = 0.01
"""A shorter round trip stays within one site."""

SLOW_BYTES_PER_S = 6e6

LEAST_MEASURED_BYTES = 2_000_000
"""A smaller download shows only how slowly TCP starts."""


class SlowLink(NamedTuple):
    """A link with a long delay, or little bandwidth."""

    round_trip_s: float
    bytes_per_s: float
    """0: nothing was downloaded lately."""

    @property
    def is_far(self) -> bool:
        """Whether the delay matters, and not only the bandwidth."""
        return self.round_trip_s >= FAR_S

    def __str__(self) -> str:
        delay = f"{self.round_trip_s * 1000:.0f} ms"
        return f"{delay}, {self.bytes_per_s * 8e-6:.0f} Mbit/s" if self.bytes_per_s >= 1e6 / 8 else delay
