"""A local cluster whose leaders move and whose regions split while other clients use it."""

import contextlib
import random
import threading
from collections.abc import Iterator, Sequence

from split import split

from pytikv.cluster import LocalCluster
from pytikv.cluster.errors import ClusterError
from pytikv.errors import TikvError
from pytikv.wire.errors import RpcError

_MOVE_EVERY_S = 0.3
_MOVES_PER_SPLIT = 5
# Not inside `scan_...`: client-rust reads backwards only within one region.
_SPLITS = ("account_3", "batch_0050", "batch_0150", "dead_committed_5", "point", "pytikv_0035", "theirs_0010", "~left")


class MovingCluster:
    """PD and three stores. `address` is PD's."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self._rng = random.Random(1)
        self.address = cluster.pd.address
        self.moves = self.splits = 0

    @contextlib.contextmanager
    def moving(self, prefix: str, *, is_txn: bool) -> Iterator[None]:
        """Move leaders, and split regions at keys with this prefix."""
        borders = [f"{prefix}{tail}".encode() for tail in _SPLITS]
        stopped = threading.Event()
        thread = threading.Thread(
            target=self._run,
            args=(borders, is_txn, stopped),
            name="mover",
        )
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()

    def _run(self, borders: list[bytes], is_txn: bool, stopped: threading.Event) -> None:
        self._rng.shuffle(borders)
        while not stopped.wait(_MOVE_EVERY_S):
            with contextlib.suppress(
                ClusterError, RuntimeError, TikvError, RpcError, OSError
            ):  # the region has just changed: try another one
                if borders and self.moves >= _MOVES_PER_SPLIT * (self.splits + 1):
                    split(self.address, [borders.pop()], is_memcomparable=is_txn)
                    self.splits += 1
                self._move()

    def _move(self) -> None:
        regions: Sequence[dict] = self._cluster.launcher.pd("regions")["regions"]
        region = self._rng.choice(regions)
        leader = region["leader"]["store_id"]
        target = self._rng.choice([peer["store_id"] for peer in region["peers"] if peer["store_id"] != leader])
        order = {"name": "transfer-leader", "region_id": region["id"], "to_store_id": target}
        self._cluster.launcher.pd("operators", "POST", order)
        self.moves += 1


@contextlib.contextmanager
def moving_cluster() -> Iterator[MovingCluster]:
    """Run a cluster in API v1."""
    with LocalCluster(stores=3) as cluster:
        yield MovingCluster(cluster)
