"""Check whether a history of transactions satisfies snapshot isolation.

    history = TxnHistory()                       # record the operations of all clients
    ...
    report = check_isolation(history)
    report.raise_for_violation()

* `txns`: transactions of list-append and register operations, with their timestamps;
* `observations`: anomalies of single transactions and keys (aborted, intermediate and invented reads, lost updates),
  and the order in which each key's versions were written;
* `graph`: the graph of writes, reads and overwrites, and the anomalies that are cycles in it;
* `timestamps`: compares every read with its snapshot, if start_ts and commit_ts are known;
* `bank`: checks that every snapshot has the same total; `report`: the summary.

Sources (ideas): A. Adya, Weak Consistency (MIT, 1999); K. Kingsbury and P. Alvaro, Elle (VLDB 2020); A. Cerone and
A. Gotsman, Analysing Snapshot Isolation (JACM 2018).
"""

from pytikv.testing.isolation.bank import BankReport, check_bank
from pytikv.testing.isolation.report import IsolationReport, NotIsolated, check_isolation
from pytikv.testing.isolation.txns import Anomaly, Finding, Level, Op, OpKind, Txn, TxnHistory, TxnStatus

__all__ = [
    "Anomaly",
    "BankReport",
    "Finding",
    "IsolationReport",
    "Level",
    "NotIsolated",
    "Op",
    "OpKind",
    "Txn",
    "TxnHistory",
    "TxnStatus",
    "check_bank",
    "check_isolation",
]
