"""Each order in which a child's write and its parent's delete can overlap, on each kind of store."""

import itertools

import pytest

from pytikv import InvalidArgument, KeyLocked, WriteConflict
from pytikv.client.txn.state.buffer import LOCKED
from pytikv.model import Ref, ReferenceViolation, Table
from pytikv.model.references import guards
from tests.support.places import place
from tests.support.racing_references import MODES, PROTOCOLS, Row
from tests.support.rivals import as_rival
from tests.support.table_parts import row_key_of

__all__ = ["place"]

OPTIMISTIC = [mode for mode in MODES if not mode["pessimistic"]]


class Family:
    def __init__(self, db, on_delete="cascade"):
        self.db = db
        self.users = Table("user", Row, key="id")
        self.posts = Table("post", Row, key="id", index=["parent"], refs={"parent": Ref(self.users, on_delete)})
        self._ids = itertools.count()

    def new_parent(self, *, is_spread=False):
        id = self.users.put(self.db, Row(next(self._ids))).id
        if is_spread:
            with self.db.begin() as txn:
                txn.put(self.mark(id), guards.SPREAD)
        return id

    def mark(self, id):
        return guards.mark_key(self.users.schema.place, row_key_of(self.users, id))

    def is_spread(self, id):
        return self.db.snapshot().get(self.mark(id)) is not None

    def add_child(self, txn, parent):
        self.posts.insert(txn, Row(next(self._ids), parent))

    def state(self, parent):
        return self.users.exists(self.db, parent), self.posts.select(parent=parent).count(self.db)

    def cases(self, modes):
        """Yield a new parent and the options of two transactions, for each pair of modes."""
        protocols = itertools.cycle(PROTOCOLS[:3]), itertools.cycle(PROTOCOLS)
        for is_spread, late, early in itertools.product([False, True], modes, [MODES[0], MODES[3]]):
            yield self.new_parent(is_spread=is_spread), late | next(protocols[0]), early | next(protocols[1])


@pytest.fixture
def family(place):
    with place.connect() as db:
        yield Family(db)


@pytest.mark.long(on_tikv=True)
def test_a_child_of_an_older_transaction_is_refused_after_the_delete(family):
    for parent, late, early in family.cases(MODES):
        txn = family.db.begin(**late)
        assert family.users.exists(txn, parent)
        family.db.run(family.users.delete, parent, **early)
        with pytest.raises((ReferenceViolation, WriteConflict)), txn:
            family.add_child(txn, parent)
        assert family.state(parent) == (False, 0)


@pytest.mark.long(on_tikv=True)
def test_a_delete_of_an_older_transaction_finds_the_child_or_conflicts(family):
    for parent, late, early in family.cases(MODES):
        txn = family.db.begin(**late)
        assert family.users.exists(txn, parent)
        family.db.run(family.add_child, parent, **early)
        assert family.users.delete(txn, parent)
        if late["pessimistic"]:
            txn.commit()
            assert family.state(parent) == (False, 0)
        else:
            with pytest.raises(WriteConflict):
                txn.commit()
            assert family.state(parent) == (True, 1)


def test_of_two_that_have_not_seen_each_other_the_second_commit_conflicts(family):
    for (parent, late, _), child_is_first in zip(family.cases(OPTIMISTIC), itertools.cycle([True, False, False])):
        child, delete = family.db.begin(**late), family.db.begin(**late)
        family.add_child(child, parent)
        family.users.delete(delete, parent)
        first, second = (child, delete) if child_is_first else (delete, child)
        first.commit()
        with pytest.raises(WriteConflict):
            second.commit()
        assert family.state(parent) == (child_is_first, child_is_first)


@pytest.mark.own_server("a collection waits for 100 s")
def test_garbage_collection_keeps_the_lock_records_that_a_transaction_must_meet(family):
    parent = family.new_parent()
    family.add_child(family.db, parent)
    delete = family.db.begin()
    family.users.delete(delete, parent)
    family.add_child(family.db, parent)
    family.db.set_gc_barrier("delete", delete.start_ts, 60)
    family.db.gc(life_time=0)
    with pytest.raises(WriteConflict):
        delete.commit()


@pytest.mark.parametrize("pessimistic", [False, True])
def test_siblings_and_updates_of_the_parent_do_not_conflict(db, pessimistic):
    family = Family(db)
    parent = family.new_parent()
    open_ones = [db.begin(pessimistic=pessimistic) for _ in range(guards.FEW)]
    for txn in open_ones * 2:
        family.add_child(txn, parent)
    family.users.update(db, parent, note=1)
    for txn in open_ones:
        txn.commit()
    assert family.state(parent) == (True, 2 * guards.FEW)
    assert not family.is_spread(parent)


def test_a_conflict_spreads_the_guards_until_the_parent_is_deleted(db):
    family = Family(db)
    parent = family.new_parent()
    *winners, loser = [db.begin() for _ in range(guards.FEW + 1)]
    for txn in (*winners, loser):
        family.add_child(txn, parent)
    for txn in winners:
        txn.commit()
    with pytest.raises(WriteConflict):
        loser.commit()
    family.add_child(db, parent)
    assert family.is_spread(parent)
    assert family.users.check(db).is_sound
    family.users.delete(db, parent)
    assert not family.is_spread(parent)


def test_a_pessimistic_child_notices_that_a_new_parent_with_the_same_key_has_few_guards(db):
    family = Family(db)
    # Enough rounds for slots beyond the few.
    for _ in range(guards.FEW + 1):
        parent = family.new_parent(is_spread=True)
        with db.begin(pessimistic=True) as child:
            with as_rival():
                family.users.delete(db, parent)
                family.users.put(db, Row(parent))
            family.add_child(child, parent)
            with pytest.raises(KeyLocked), db.begin(pessimistic=True) as other:
                other.lock_keys(guards.all_guards([family.mark(parent)], ()), wait=0)


def test_a_delete_locks_few_keys_for_rows_that_were_never_contended(db):
    family = Family(db)
    family.posts.put(db, Row(-1))
    parents = [family.new_parent() for _ in range(20)]
    with db.begin() as txn:
        family.users.delete_many(txn, parents)
        assert sum(bool(flags & LOCKED) for _, _, flags in txn._core._buffer.items()) == 20 * (guards.FEW + 1)


@pytest.mark.parametrize("change", ["move", "delete"])
def test_a_pessimistic_cascade_leaves_a_child_alone_that_has_left_since_its_start(db, change):
    family = Family(db)
    old, new = family.new_parent(), family.new_parent()
    family.posts.put(db, Row(-1, old))
    # A serializable transaction would end in a conflict, because it has counted the child.
    with db.begin(pessimistic=True, isolation="SI") as txn:
        assert family.posts.select(parent=old).count(txn) == 1
        with as_rival():
            if change == "move":
                family.posts.update(db, -1, parent=new)
            else:
                family.posts.delete(db, -1)
        family.users.delete(txn, old)
    assert family.state(new) == (True, change == "move")
    assert family.posts.check(db).is_sound


@pytest.mark.parametrize("option", ["pipelined", "start_ts"])
def test_transactions_that_guards_cannot_protect_are_refused(db, option):
    family = Family(db)
    parent = family.new_parent()
    family.posts.put(db, Row(-1, parent))
    with db.begin(isolation="SI", **{option: True if option == "pipelined" else db.current_timestamp()}) as txn:
        for call in (family.add_child, family.users.delete):
            with pytest.raises(InvalidArgument, match=f"must enforce a reference.*{option}"):
                call(txn, parent)
        family.posts.update(txn, -1, note=1)
    assert family.posts.select().all(db) == [Row(-1, parent, note=1)]
