"""`pytikv.connect` and `pytikv.connect_async`. `tests/settings/test_defaults.py` has their defaults."""

import asyncio

import pytest

import pytikv

pytestmark = pytest.mark.python_version

URL = "embedded://:memory:"


def test_the_shortest_program_does_not_commit_write_skew():
    with pytikv.connect(URL) as db:
        first, second = db.begin(), db.begin()
        assert first.get(b"bob") is second.get(b"ann") is None
        first.put(b"ann", b"last seat")
        second.put(b"bob", b"last seat")
        first.commit()
        with pytest.raises(pytikv.ReadConflict):
            second.commit()


def test_the_asyncio_client_is_awaited_or_entered():
    async def main():
        async with pytikv.connect_async(URL, timeout=7) as entered, await pytikv.connect_async(url=URL) as awaited:
            assert entered.config.timeout == 7
            for db in (entered, awaited):
                assert isinstance(db, pytikv.AsyncTransactionClient)
                assert (db.config.strict, db.config.isolation) == (True, "serializable")

    asyncio.run(main())


def test_a_client_for_the_store_of_another_client_takes_its_options():
    with pytikv.RawClient.connect(f"{URL}shared", timeout=7) as kv, pytikv.connect(kv) as db:
        assert (db.config.strict, db.config.isolation, db.config.timeout) == (True, "serializable", 7)
