"""A snapshot in a `with` statement."""

import asyncio

import pytest

import pytikv


def test_a_block_sees_the_data_of_its_start_and_hides_no_exception(db):
    with db.snapshot() as snapshot:
        db.run(lambda txn: txn.put(b"k", b"v"))
        assert snapshot.get(b"k") is None
    assert snapshot.get(b"k") is None
    with pytest.raises(KeyError), db.snapshot():
        raise KeyError


def test_an_asyncio_block_has_its_timestamp_before_the_first_read(new_place):
    url = new_place().url

    async def main():
        async with pytikv.connect_async(url) as db:
            async with db.snapshot() as snapshot:
                await db.run(lambda txn: txn.put(b"k", b"v"))
                assert await snapshot.get(b"k") is None
            with pytest.raises(KeyError):
                async with db.snapshot():
                    raise KeyError

    asyncio.run(main())
