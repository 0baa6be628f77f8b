"""No link is trusted while a writer on another connection may still miss it. The clock is simulated."""

import contextlib
import random

import pytest

from pytikv.errors import TransactionAborted, WriteConflict
from pytikv.model import ReferenceViolation, SchemaError
from pytikv.model.schema.catalog.leases import LEASE_S
from pytikv.model.schema.catalog.linking import read_links
from tests.model.schema.catalog.links.support import Post, User, referrers_async, release, write_plan_async
from tests.support.cases import seed_cases
from tests.support.deployments import deploy_async
from tests.support.two_clients import PROTOCOLS, simulated

every_protocol = pytest.mark.parametrize("options", PROTOCOLS.values(), ids=PROTOCOLS)


async def is_ready(db, posts):
    return [one.is_ready for one in await read_links(await db.snapshot(), posts.schema.place)] == [True]


@pytest.mark.parametrize("first", [0, 1])
def test_new_tables_do_not_wait_for_each_other(first):
    async def test(rt, one, other):
        tables, began = release("cascade"), rt.now()
        await tables[first].put(one, (User(1), Post(1))[first])
        await tables[0].put(other, User(2))
        await tables[1].put(other, Post(2, 2))
        assert rt.now() - began < LEASE_S / 4
        assert await is_ready(one, tables[1])

    simulated(test)


@every_protocol
def test_the_first_child_waits_until_the_writers_of_its_parent_know_it(options):
    async def test(rt, old, new):
        users, posts = release()[0], release("restrict")[1]
        await users.put_many(old, [User(1), User(2)])
        unaware = await old.begin(**options)
        await users.delete(unaware, 1)
        began = rt.now()
        await posts.put(new, Post(1, 2))
        assert LEASE_S <= rt.now() - began < LEASE_S + 0.5
        assert await is_ready(new, posts)
        with pytest.raises(TransactionAborted, match="references of table 'user' changed"):
            await unaware.commit()
        async with old.begin() as txn:
            assert [one.link.child.name for one in await referrers_async(txn, users)] == ["post"]

    simulated(test)


@pytest.mark.parametrize("pessimistic", [False, True])
def test_the_first_child_misses_no_delete_of_a_writer_that_did_not_know_it(pessimistic):
    async def test(rt, old, new):
        users, posts = release()[0], release("restrict")[1]
        await users.put(old, User(1))

        async def delete():
            await rt.sleep(LEASE_S / 2)
            await users.delete(old, 1)

        async def insert():
            with pytest.raises((ReferenceViolation, WriteConflict)):
                async with new.begin(pessimistic=pessimistic) as txn:
                    await posts.put(txn, Post(1, 1))

        await rt.gather(delete(), insert())
        assert await posts.select().count(new) == 0

    simulated(test)


def test_the_transaction_of_the_first_child_is_told_that_it_may_have_missed_a_delete():
    async def test(rt, old, new):
        await release()[0].put(old, User(1))
        posts = release("restrict")[1]
        for is_young in (True, False):
            async with new.begin() as txn:
                [link] = (await write_plan_async(txn, posts)).links
                assert link.is_young(txn.start_ts) == is_young

    simulated(test)


@pytest.mark.long
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_child_from_before_the_link_does_not_commit_after_the_search(migrations, protocol):
    async def test(rt, old, new):
        await release()[0].put(old, User(1))
        await release()[1].put(old, Post(1, 1))
        early = await old.begin(**PROTOCOLS[protocol])
        await release()[1].put(early, Post(2, 1))
        await deploy_async(new, migrations, release("restrict"))
        with pytest.raises(TransactionAborted, match="of table 'post' changed"):
            await early.commit()

    simulated(test)


@pytest.mark.long
@pytest.mark.parametrize("has_asked", [False, True])
def test_a_delete_from_before_the_link_does_not_commit_after_the_search(migrations, has_asked):
    async def test(rt, old, new):
        users, posts = release()
        await users.put(old, User(1))
        await posts.put(old, Post(1))
        early = await old.begin()
        if has_asked:
            await users.delete(early, 1)
        await deploy_async(new, migrations, release("restrict"))
        await posts.put(new, Post(2, 1))

        async def delete():
            await users.delete(early, 1)
            await early.commit()

        with pytest.raises((TransactionAborted, WriteConflict)) as raised:
            await delete()
        assert raised.value.retryable
        await early.rollback()
        assert await users.exists(new, 1)

    simulated(test)


@pytest.mark.long
def test_writers_do_not_wait_while_apply_adds_a_link(migrations):
    async def test(rt, old, new):
        users, posts = release()
        await users.put(old, User(1))
        await posts.put(old, Post(1, 1))

        async def write():
            for id in range(2, 14):
                began = rt.now()
                await users.put(old, User(id))
                await posts.put(old, Post(id, 1))
                await users.delete(old, id)
                assert rt.now() - began < LEASE_S / 4
                await rt.sleep(LEASE_S / 4)

        await rt.gather(deploy_async(new, migrations, release("restrict")), write())
        assert await is_ready(new, posts)

    simulated(test)


@pytest.mark.parametrize("seed", [*seed_cases(13, in_ci=3), 30, 31, 32])
def test_a_link_that_becomes_ready_under_slow_writers_has_no_orphans(migrations, seed):
    async def test(rt, old, new):
        rng, (users, posts) = random.Random(seed), release()
        await users.put_many(old, map(User, range(8)))
        await posts.put(old, Post(99))

        async def race(parent):
            """Write a child and delete its parent at about the same time, in transactions of any length."""

            async def slowly(work):
                await rt.sleep(rng.uniform(0, LEASE_S))
                with contextlib.suppress(ReferenceViolation, TransactionAborted, WriteConflict):
                    async with old.begin() as txn:
                        await rt.sleep(rng.choice([0, rng.uniform(0, 3 * LEASE_S)]))
                        await work(txn)
                        await rt.sleep(rng.choice([0, rng.uniform(0, 3 * LEASE_S)]))

            await rt.sleep(rng.uniform(0, 2 * LEASE_S))
            await rt.gather(
                slowly(lambda txn: posts.put(txn, Post(parent, parent))), slowly(lambda txn: users.delete(txn, parent))
            )

        async def add():
            with contextlib.suppress(SchemaError):
                await deploy_async(new, migrations, release("restrict"))

        await rt.gather(add(), *map(race, range(8)))
        parents = {user.id async for user in users.select().iter(new)}
        authors = {post.author async for post in posts.select().iter(new)} - {None}
        assert not await is_ready(new, posts) or authors <= parents

    simulated(test)
