"""The packets of tunnels, and their retransmission."""
