"""Like TiKV 8.5.7, our stores find no deadlock through a key that has shared locks."""

import asyncio

import pytest

import pytikv
from pytikv.client.regions.features import Feature
from tests.support.places import EMBEDDED


@pytest.mark.needs(Feature.SHARED_LOCKS)
@pytest.mark.parametrize("kind", [pytest.param("embedded", marks=EMBEDDED), "served"])
def test_a_circle_through_a_shared_lock_ends_by_timeouts(new_place, kind):
    async def main(place):
        async with (
            pytikv.AsyncTransactionClient.connect(place.url, **place.options) as db,
            db.begin(pessimistic=True) as reader,
            db.begin(pessimistic=True) as writer,
        ):
            await reader.lock_keys([b"reader"])
            await writer.lock_keys([b"writer"])
            await reader.lock_keys([b"shared"], shared=True)
            waits = reader.lock_keys([b"writer"], wait=0.1), writer.lock_keys([b"shared"], wait=0.1)
            errors = await asyncio.gather(*waits, return_exceptions=True)
            assert [type(error) for error in errors] == [pytikv.LockTimeout] * 2

    asyncio.run(main(new_place(kind)))
