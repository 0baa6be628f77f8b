"""The cases of `txn_instructions.py`: small transactions of the blocking client, as `ours_like_go.py` has them."""

from collections.abc import Callable

import pytikv

_KEY, _OTHER_KEY, _VALUE = b"point_00000001", b"apart_00000001", b"v" * 100


def cases(url: str) -> dict[str, Callable[[int], None]]:
    """Connect, and return the cases."""
    db = pytikv.TransactionClient.connect(url)

    def get(n: int) -> None:
        for _ in range(n):
            with db.begin() as txn:
                assert txn.get(_KEY) == _VALUE

    def one_phase(n: int) -> None:
        for _ in range(n):
            with db.begin() as txn:
                txn.put(_KEY, _VALUE)

    def two_phases(n: int) -> None:
        for _ in range(n):
            with db.begin(async_commit=False, one_pc=False) as txn:
                txn.put(_KEY, _VALUE)
                txn.put(_OTHER_KEY, _VALUE)

    def update(txn: pytikv.Transaction) -> None:
        txn.put(_KEY, txn.get(_KEY) or _VALUE)

    def run(n: int) -> None:
        for _ in range(n):
            db.run(update)

    def count_and_write(txn: pytikv.Transaction) -> None:
        list(txn.scan(_KEY, _KEY + b"\xff", limit=10))
        txn.put(_KEY, _VALUE)

    def rule(n: int) -> None:
        for _ in range(n):
            db.run(count_and_write, isolation="serializable")

    one_phase(1)
    return {"get": get, "1pc": one_phase, "2pc": two_phases, "run": run, "rule": rule}
