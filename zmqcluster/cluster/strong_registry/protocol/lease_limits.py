"""Limits of the leases by which nodes hold strong names.

    a renewal is sent               the holder gets NameLost     it is killed              a voter grants the name again
    ├───────────────────────────────┼────────────────────────────┼─────────────────────────┤
    0 ms                            lease_ms - ending_ms         just before lease_ms      hold_ms

The holder counts from the sending of the renewal, the voter from its arrival, which is later. A holder has therefore
exited before another may begin, even if the clock of one machine runs 8 % faster than that of the other.
"""

from dataclasses import dataclass, replace

ENDLESS_MS = 10**12  # 30 years


@dataclass(frozen=True, slots=True)
class LeaseLimits:
    """The intervals, all derived from ``silence_ms`` of the node's timing.

    Attributes:
        lease_ms: how long this node may hold names after a renewal that a majority answered. 2.5 × silence_ms, which
            leaves time to reconnect.
        renew_ms: the interval between renewals. lease_ms / 5.
        ending_ms: how long before the expiry a holder gets NameLost; it is killed by the expiry. lease_ms / 10.
        hold_ms: a voter grants the names of a silent node to others after this time, and a new voter is silent for
            this long. 1.2 × lease_ms; a clock may be slewed by 8.3 %. Source: maxslewrate of chrony.
        retry_ms: a request goes to the quickest majority of the voters, and to the others after this delay. By then it
            is usually decided, and many share one message. Also the delay before a lookup of a changing name retries.
    """

    lease_ms: int
    renew_ms: int
    ending_ms: int
    hold_ms: int
    retry_ms: int = 20

    @classmethod
    def of(cls, silence_ms: int) -> LeaseLimits:
        """Return the limits for a network on which a peer that is silent for ``silence_ms`` is down."""
        lease_ms = silence_ms * 5 // 2
        return cls(lease_ms=lease_ms, renew_ms=lease_ms // 5, ending_ms=lease_ms // 10, hold_ms=-(-lease_ms * 6 // 5))

    def endless(self) -> LeaseLimits:
        """Return the limits of a node that votes alone: nobody else can have its names, however long it hangs."""
        return replace(self, lease_ms=ENDLESS_MS, hold_ms=ENDLESS_MS)
