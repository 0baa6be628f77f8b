"""A conflict is a warning only if it ends the transaction, in every way to run one."""

import asyncio
import contextlib
import io
import json

import pytest

import pytikv
from tests.support.rivals import as_rival

URL = "embedded://:memory:"


def blocking(way, conflicts):
    def work(txn):
        txn.put(b"k", b"mine")
        if conflicts:
            with as_rival(), db.begin() as other:
                other.put(b"k", conflicts.pop())

    with pytikv.TransactionClient.connect(URL) as db:
        if way == "run":
            db.run(work, attempts=3)
        else:
            with db.begin() as txn:
                work(txn)


def with_asyncio(way, conflicts):
    async def main():
        async def work(txn):
            await txn.put(b"k", b"mine")
            if conflicts:
                with as_rival():
                    async with db.begin() as other:
                        await other.put(b"k", conflicts.pop())

        async with pytikv.AsyncTransactionClient.connect(URL) as db:
            if way == "run":
                await db.run(work, attempts=3)
            else:
                async with db.begin() as txn:
                    await work(txn)

    asyncio.run(main())


@pytest.mark.parametrize("calls", ["errors", "all"])
@pytest.mark.parametrize("twin", [blocking, with_asyncio])
@pytest.mark.parametrize(
    ("way", "conflicts", "warning"),
    [
        ("run", 2, None),
        ("run", 3, "gave up after 3 attempts"),
        ("begin", 1, "txn_commit failed"),
    ],
)
@pytest.mark.usefixtures("short_retry_locks")
def test_only_the_conflict_that_is_raised_is_a_warning(calls, twin, way, conflicts, warning):
    stream = io.StringIO()
    ending = pytest.raises(pytikv.WriteConflict) if warning else contextlib.nullcontext()
    with pytikv.logging.json(stream, calls=calls), pytikv.context(tenant_id="acme"), ending:
        twin(way, [b"theirs"] * conflicts)
    lines = [json.loads(line) for line in stream.getvalue().splitlines()]
    warnings = [line for line in lines if line["level"] != "INFO"]
    assert [(line["error_code"], line["tenant"]) for line in warnings] == [("WriteConflict", "acme")] * bool(warning)
    assert all(warning in line["message"] for line in warnings)
    noted = [line for line in lines if "met a conflict" in line["message"]]
    assert len(noted) == (conflicts if calls == "all" and way != "begin" else 0)
