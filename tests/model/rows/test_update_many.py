"""`update_many` gives each row its own changes, in one write."""

import pytest

import pytikv
from pytikv.model import Ref, ReferenceViolation, RowError, Table, UniqueViolation
from pytikv.model.storage.layout import EncodedKey
from tests.model.queries.conftest import db, new_prefix
from tests.model.rows.visits import PAST, Visit, visits_table
from tests.support.round_trips import simulate, trips_of
from tests.support.table_parts import layout_of
from tests.support.txn_modes import every_mode

__all__ = ["db", "new_prefix"]


def test_each_row_gets_its_own_changes(driver):
    db, do = driver.db, driver.do
    visits = visits_table(b"", revision="revision", expires="until", groups={"note": ["note"]})
    do(visits.put_many(db, [Visit(1, "a"), Visit(2, "b", 5), Visit(3, "c", until=PAST)]))
    changes = {2: {"path": "a", "n": visits.c.n - 1}, 9: {"n": 0}, 1: {"path": "b", "note": "x"}, 3: {"until": None}}
    wanted = [Visit(2, "a", 4, revision=2), None, Visit(1, "b", 1, "x", revision=2), None]
    assert do(visits.update_many(db, changes)) == wanted == do(visits.get_many(db, changes))
    assert do(visits.update_many(db, {})) == []
    assert not do(visits.check(db)).problems


@pytest.mark.parametrize("pessimistic", [False, True])
def test_one_refused_change_leaves_all_rows_as_they_were(db, new_prefix, pessimistic):
    visits = visits_table(new_prefix(), revision="revision")
    before = visits.put_many(db, [Visit(1, "a"), Visit(2, "b"), Visit(3, "c")])
    refused = [
        ({2: {"path": "c"}}, UniqueViolation, "'c'"),
        ({2: {"id": 7}}, RowError, "part of the key"),
        ({2: {"n": visits.c.code + 1}}, RowError, "code=None"),
        ({2: {"n": "text"}}, RowError, "'n'"),
        ({9: {"nope": 1}}, RowError, "no field 'nope'"),
        ({9: {"revision": visits.c.n}}, RowError, "is the revision"),
        ({2: 7}, pytikv.WrongType, "a dict of changes"),
    ]
    with db.begin(pessimistic=pessimistic) as txn:
        for changes, error, text in refused:
            with pytest.raises(error, match=text):
                visits.update_many(txn, {1: {"n": 9}, **changes})
        with pytest.raises(pytikv.WrongType, match="a dict of changes"):
            visits.update_many(txn, [(1, {"n": 9})])
    assert visits.get_many(db, [1, 2, 3]) == before


def test_two_forms_of_one_key_are_refused(db, new_prefix):
    visits = visits_table(new_prefix())
    encoded = EncodedKey(layout_of(visits).encoded(1))
    with pytest.raises(RowError, match="twice"):
        visits.update_many(db, {1: {"n": 1}, encoded: {"n": 2}})


def test_new_parents_are_checked_with_the_one_read():
    parents = Table("parent", Visit, key="id")
    visits = visits_table(b"", refs={"n": Ref(parents)})

    async def work(db, rt):
        await parents.put_many(db, [Visit(id, None) for id in (1, 2, 3)])
        await visits.put_many(db, [Visit(1, "a"), Visit(2, "b")])
        with pytest.raises(ReferenceViolation):
            await visits.update_many(db, {1: {"n": 2}, 2: {"n": 9}})
        one = await trips_of(rt, visits.update(db, 1, n=2))
        assert await trips_of(rt, visits.update_many(db, {1: {"n": 3}, 2: {"n": 2}})) == one

    simulate(work)


@every_mode
def test_racing_transfers_lose_nothing(options):
    visits = visits_table(b"")

    async def work(db, rt):
        async def transfer(number):
            await rt.sleep(number * 0.00013)
            changes = {1: {"n": visits.c.n - 1}, 2: {"n": visits.c.n + 1}}
            await db.run(visits.update_many, changes, attempts=100, **options)

        await visits.put_many(db, [Visit(1, "a", 5), Visit(2, "b", 0)])
        await rt.gather(*map(transfer, range(5)))
        return [visit.n for visit in await visits.get_many(db, [1, 2])]

    assert simulate(work) == [0, 5]
