"""In a serializable transaction, a table's read conflicts with every change of its result, and with none behind it."""

import dataclasses
import datetime
import itertools
import random

import pytest

from pytikv.model import Desc, Index, Ref, ReferenceViolation, Sequence, Table
from tests.model.read_conflicts import conflict_of
from tests.support.rivals import as_rival
from tests.support.user_releases import edit_catalog


@dataclasses.dataclass
class Job:
    id: int | None
    queue: int
    due: int | None
    size: int = 0
    name: str | None = None
    tags: list[str] = dataclasses.field(default_factory=list)
    photo: bytes = b""
    until: datetime.datetime | None = None


KINDS = {
    "plain": {},
    "shards": {"shards": 3},
    "groups": {"groups": {"photo": ["photo"]}},
    "expiry": {"expires": "until"},
}


def jobs_of(kind, **options):
    indexes = ["due", ("queue", "due"), Index("tags", each="tags")]
    return Table(f"job_{kind}", Job, key="id", index=indexes, unique=["name"], **KINDS[kind], **options)


def random_job(rng, id):
    tags = rng.sample(["a", "b", "c"], rng.randint(0, 2))
    return Job(id, rng.randrange(3), rng.randrange(4), rng.randrange(3), rng.choice([None, f"n{id}"]), tags)


def draw_query(rng, jobs):
    """Return a query, and a function that gives the place of a job in its order."""
    c = jobs.c
    queries = [
        (jobs.select().order_by("id"), lambda job: (job.id,)),
        (jobs.select().order_by(Desc("id")), lambda job: (-job.id,)),
        (jobs.select(c.id.in_([1, 3, 4, 8, 9, 13])).order_by("id"), lambda job: (job.id,)),
        (jobs.select().order_by("due", "id"), lambda job: (job.due, job.id)),
        (jobs.select().order_by(Desc("due"), "id"), lambda job: (-job.due, job.id)),
        (jobs.select(queue=1).order_by("due", "id"), lambda job: (job.due, job.id)),
        (jobs.select(c.queue.in_([0, 2])).order_by("due", "id"), lambda job: (job.due, job.id)),
        (jobs.select(c.queue.in_([0, 2])).order_by(Desc("due"), "id"), lambda job: (-job.due, job.id)),
        (jobs.select(c.queue.in_([0, 2])).order_by("queue", "due", "id"), lambda job: (job.queue, job.due, job.id)),
        (jobs.select(c.tags.contains("a")), None),
        (jobs.select().order_by("size", "id").allow_sort(max_rows=100), None),
    ]
    query, place_of = rng.choice(queries)
    if rng.random() < 0.4:
        query = query.where(c.size > 0)
    return query.offset(rng.choice([0, 0, 2])).allow_scan(), place_of


def draw_read(rng, query):
    """Return a function that reads some rows of a query, and how many it takes unless there are fewer."""
    count = rng.randint(1, 3)
    return rng.choice(
        [
            (lambda txn: list(filter(None, [query.first(txn)])), 1),
            (lambda txn: query.limit(count).all(txn), count),
            (lambda txn: list(itertools.islice(query.iter(txn), count)), count),
            (lambda txn: list(query.iter(txn)), None),
            (query.all, None),
            (query.count, None),
            (query.exists, None),
            (query.values("due").limit(count).all, None),
            (query.limit(count).count, None),
        ]
    )


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("kind", KINDS)
def test_a_query_conflicts_with_changes_of_its_result_and_not_with_those_behind_it(db, kind):
    jobs, rng, seen = jobs_of(kind), random.Random(kind), set()
    jobs.put_many(db, [random_job(rng, id) for id in range(0, 16, 2)])
    for number in range(100):
        query, place_of = draw_query(rng, jobs)
        read, wanted = draw_read(rng, query)
        txn = db.begin(isolation="serializable")
        before = read(txn)
        new = random_job(rng, rng.randrange(16))
        old = jobs.get(db, new.id)
        jobs.delete(db, new.id) if rng.random() < 0.2 else jobs.put(db, new)
        is_changed, conflict = read(db) != before, conflict_of(txn)
        if is_changed:
            seen.add("changed")
            assert conflict is not None, (number, query, before, old, new)
            assert conflict.table == jobs.schema.name
        elif place_of is not None and wanted is not None and len(before) == wanted:
            is_behind = all(job is None or place_of(job) > place_of(before[-1]) for job in (old, new))
            seen.add("behind" if is_behind else "before")
            assert conflict is None or not is_behind, (number, query, before, old, new)
    assert seen == {"changed", "behind", "before"}


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("kind", KINDS)
def test_a_transaction_that_runs_alone_never_conflicts(db, kind):
    jobs, rng = jobs_of(kind), random.Random(kind)
    jobs.put_many(db, [random_job(rng, id) for id in range(16)])
    for number in range(15):
        txn = db.begin(rng.random() < 0.3, isolation="serializable")
        query, _ = draw_query(rng, jobs)
        for _ in range(8):
            # The pages of a cursor lie side by side, so the log joins them.
            page = query.limit(2).page(txn)
            if page.cursor is not None:
                query.limit(3).page(txn, page.cursor)
            draw_read(rng, rng.choice([query, draw_query(rng, jobs)[0]]))[0](txn)
            job = random_job(rng, rng.randrange(16))
            jobs.delete(txn, job.id) if rng.random() < 0.2 else jobs.put(txn, job)
        assert conflict_of(txn) is None, number


@pytest.mark.parametrize("kind", KINDS)
def test_the_first_of_a_queue_does_not_conflict_with_an_append(db, kind):
    jobs = jobs_of(kind)
    jobs.put(db, Job(1, 0, due=1))
    with db.begin(isolation="serializable") as txn:
        job = jobs.select(queue=0).order_by("due").first(txn)
        with as_rival():
            jobs.put_many(db, [Job(id, 0, due=id // 2) for id in range(2, 9)])
        jobs.delete(txn, job.id)
    assert jobs.select().count(db) == 7


def test_a_long_run_of_ties_counts_up_to_the_row_that_was_taken(db):
    jobs = jobs_of("plain")
    jobs.put_many(db, [Job(id, 0, due=5) for id in range(10, 200, 2)])
    for id, is_conflict in ((500, False), (11, False), (9, True)):
        txn = db.begin(isolation="serializable")
        assert jobs.select().order_by(Desc("due"), "id").first(txn).id == 10
        jobs.put(db, Job(id, 0, due=5))
        assert (conflict_of(txn) is not None) == is_conflict


def test_related_rows_count_even_behind_the_last_row_of_their_query(db):
    jobs = Table("tree", Job, key="id", index=["due"], refs={"due": Ref("tree")})
    jobs.put_many(db, [Job(id, 0, due=parent) for id, parent in ((5, 5), (1, 5), (7, 1), (8, 1), (9, 5))])
    query = jobs.select().with_related(jobs).with_children(jobs.select().order_by("id").limit(1))
    for id, is_conflict in ((1, True), (5, True), (7, True), (8, False), (9, False)):
        txn = db.begin(isolation="serializable")
        job, parent, [child] = query.first(txn)
        assert (job.id, parent.id, child.id) == (1, 5, 7)
        jobs.update(db, id, size=1)
        assert (conflict_of(txn) is not None) == is_conflict


def test_a_row_that_another_read_has_used_stays_a_read(db):
    jobs = jobs_of("plain")
    jobs.put_many(db, [Job(id, 0, due=id) for id in range(5)])
    txn = db.begin(isolation="serializable")
    assert jobs.get(txn, 3).size == 0
    assert next(iter(jobs.select().order_by("due").iter(txn))).id == 0
    jobs.update(db, 3, size=1)
    assert conflict_of(txn)


READS = {
    "get": lambda jobs, txn: jobs.get(txn, 1),
    "get_many": lambda jobs, txn: jobs.get_many(txn, [1, 2]),
    "exists": lambda jobs, txn: jobs.exists(txn, 1),
    "by": lambda jobs, txn: jobs.by(txn, name="one"),
    "query": lambda jobs, txn: jobs.select(due=1).all(txn),
    "first": lambda jobs, txn: jobs.select(due=1).first(txn),
    "count": lambda jobs, txn: jobs.select(due=1).count(txn),
    "page": lambda jobs, txn: jobs.select(due=1).limit(5).page(txn),
    "count_by": lambda jobs, txn: jobs.select().count_by(txn, "due"),
    "subquery": lambda jobs, txn: jobs.select(jobs.c.queue.in_(jobs.select(due=1).values("queue"))).count(txn),
    "update of nothing": lambda jobs, txn: jobs.select(due=1, size=7).update(txn, size=8),
    "delete of nothing": lambda jobs, txn: jobs.select(due=1, size=7).delete(txn),
}


@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize("read", READS)
def test_every_read_notices_a_new_row_and_a_deleted_one(db, read, pessimistic):
    jobs = jobs_of("groups")
    jobs.put(db, Job(9, 9, 9))
    for change in (lambda: jobs.put(db, Job(1, 1, 1, name="one")), lambda: jobs.delete(db, 1)):
        txn = db.begin(pessimistic, isolation="serializable")
        READS[read](jobs, txn)
        change()
        assert conflict_of(txn)


@pytest.mark.parametrize("keys", ["tuple", "text"])
def test_the_error_names_table_and_index(db, keys):
    jobs = Table(f"{keys}job", Job, key="id", index=["due"], keys=keys)
    jobs.put(db, Job(9, 9, 9))
    txn = db.begin(isolation="serializable")
    assert jobs.select(due=1).count(txn) == 0
    jobs.put(db, Job(1, 1, 1))
    error = conflict_of(txn)
    assert (error.table, error.index) == (f"{keys}job", "due")
    assert f"of index 'due' of table '{keys}job'" in str(error)

    txn = db.begin(isolation="serializable")
    jobs.get(txn, 1)
    jobs.update(db, 1, size=1)
    error = conflict_of(txn)
    assert (error.table, error.index) == (f"{keys}job", None)


def test_a_delete_that_a_child_has_prevented_is_a_read_of_the_child(db):
    jobs = Table("tree", Job, key="id", index=["due"], refs={"due": Ref("tree")})
    jobs.put_many(db, [Job(1, 0, due=None), Job(2, 0, due=1)])
    txn = db.begin(isolation="serializable")
    with pytest.raises(ReferenceViolation):
        jobs.delete(txn, 1)
    jobs.delete(db, 2)
    assert conflict_of(txn)


def test_a_unique_entry_counts_again_if_the_write_of_its_row_is_undone(db):
    jobs = jobs_of("plain")
    jobs.put(db, Job(1, 0, 0, name="one"))
    txn = db.begin(isolation="serializable")
    with txn.savepoint() as savepoint:
        jobs.put(txn, jobs.by(txn, name="one"))
        savepoint.rollback()
    jobs.update(db, 1, name="other")
    assert conflict_of(txn)


@pytest.mark.parametrize("method", ["update", "delete"])
def test_the_change_of_a_query_has_the_isolation_of_its_client(new_place, method):
    jobs, place, calls = jobs_of("plain"), new_place("served v2"), []

    def lets_a_row_in(job):
        if not calls:
            with as_rival():
                jobs.put(other, Job(2, 0, due=1))
        calls.append(job)
        return True

    change = getattr(jobs.select(due=1).where(lets_a_row_in), method)
    with place.connect(isolation="serializable") as db, place.connect() as other:
        jobs.put(db, Job(1, 0, due=1))
        assert change(db, **({"size": 1} if method == "update" else {})) == 2


def test_the_catalog_and_the_ids_add_no_conflict(db):
    jobs = Table("numbered", Job, key="id", index=["due"], ids=Sequence("numbered", block=1))
    wider = Table("numbered", Job, key="id", index=["due", "size"], ids=Sequence("numbered", block=1))
    jobs.insert(db, Job(None, 0, 0))
    wider.build_index(db, "size")
    with db.begin(isolation="serializable") as txn:
        jobs.insert(txn, Job(None, 0, due=1))
        assert jobs.select(due=1).count(txn) == 1
        with as_rival():
            wider.insert(db, Job(None, 0, due=2))
            edit_catalog(db, jobs, lambda row: row.update(of_a_later_release=1))
    assert jobs.select().count(db) == 3


def test_a_unique_value_that_was_read_as_free_is_not_guarded_by_an_undone_write(db):
    jobs = jobs_of("plain")
    jobs.put(db, Job(1, 0, 0, name="one"))
    txn = db.begin(isolation="serializable")
    assert jobs.by(txn, name="free") is None
    with txn.savepoint() as savepoint:
        for size in (1, 2):
            jobs.put(txn, Job(1, 0, 0, size, name="free"))
        savepoint.rollback()
    jobs.update(txn, 1, size=3)
    jobs.insert(db, Job(2, 0, 0, name="free"))
    assert conflict_of(txn)
