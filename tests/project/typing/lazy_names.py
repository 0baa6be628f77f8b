"""Type checkers know the names that packages import late, and refuse all others. An unused ignore is an error."""

from typing import assert_type

import pytikv


async def known() -> None:
    assert_type(pytikv.connect("embedded://:memory:", timeout=2), pytikv.TransactionClient)
    assert_type(await pytikv.connect_async("embedded://:memory:"), pytikv.AsyncTransactionClient)
    print(pytikv.model.Sum, pytikv.model.bulk.load, pytikv.testing.FaultProxy, pytikv.observe.metrics.serve)
    print(pytikv.backup, pytikv.cluster.LocalCluster, pytikv.k8s)
    print(pytikv.errors.TikvError, pytikv.jobs.JobCancelled, pytikv.types.KeyRange, pytikv.model.errors.RowError)
    print(pytikv.model.Migrations, pytikv.model.CheckReport, pytikv.model.migrations.AddField)


def misspelt() -> None:
    print(pytikv.RawClinet)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    print(pytikv.model.Tabel)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    print(pytikv.testing.FaultProxi)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    print(pytikv.observe.metrix)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]


def of_other_libraries(db: pytikv.TransactionClient, txn: pytikv.Transaction) -> None:
    print(pytikv.Table)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    print(db.set)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
    print(txn.set)  # type: ignore[attr-defined]  # pyright: ignore[reportAttributeAccessIssue]
