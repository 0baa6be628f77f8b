"""What a store tells PD about the reads and writes of a region: the amounts of the last `REPORT_S` seconds.

Reads count the keys and values that were found, writes the size of their requests. As in TiKV, only the leader's reads
are reported. TiKV reports every 60 s by default; this store reports more often, so that a short test shows its traffic.

Source: TiKV components/raftstore/src/store/worker/pd.rs.
"""

from typing import Final, NamedTuple

REPORT_S: Final = 2
"""TiKV's `raftstore.pd-heartbeat-tick-interval`."""


class Traffic(NamedTuple):
    """Amounts of one region."""

    written_bytes: int = 0
    read_bytes: int = 0
    written_keys: int = 0
    read_keys: int = 0

    def since(self, before: Traffic, elapsed_s: float) -> Traffic:
        """Return the growth of totals in `REPORT_S`.

        The growth is scaled, because a busy store reports late and PD's regions do not show their interval.
        """
        return Traffic(*(round((now - then) * REPORT_S / elapsed_s) for now, then in zip(self, before, strict=True)))


IDLE: Final = Traffic()
