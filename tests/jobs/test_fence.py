"""A call that has ended revokes its fence, so that its remaining tasks cannot commit."""

import asyncio

import pytest

from pytikv import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.jobs import JobCancelled
from pytikv.jobs.fence import Scope, read_fence


def test_a_revoked_call_fails_its_checks_and_another_call_on_the_table_goes_on(new_place):
    async def main():
        async with await AsyncTransactionClient.connect(new_place().url) as db:
            of_table = await read_fence(db, Scope("order", (b"order/", b"order0")))
            ended, running = of_table._replace(call="ended"), of_table._replace(call="running")
            assert await ended.check(backend_of(db)) == ended

            await ended.revoke(db)
            with pytest.raises(JobCancelled, match="the call that started its job has ended"):
                await ended.check(backend_of(db))
            assert await running.check(backend_of(db)) == running

    asyncio.run(main())
