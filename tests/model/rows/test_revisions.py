"""`revision=`: every write raises the field, and a stale record is refused."""

import dataclasses
import pickle
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import msgspec
import pydantic
import pytest

import pytikv
from pytikv.model import RowError, RowExists, SchemaError, Sequence, StaleRow, Table, bulk
from tests.model.rows.batch_writes import batch_put, failing_batch
from tests.support.cases import each_value
from tests.support.table_fixtures import every_driver
from tests.support.table_parts import writer_of
from tests.support.unstored_tables import put_unstored
from tests.support.user_releases import CENTS, release

PAST = datetime(2001, 1, 1, tzinfo=UTC)


@dataclasses.dataclass(frozen=True, slots=True)
class Page:
    id: int
    title: str = ""
    rev: int = 0
    until: datetime | None = None


class Struct(msgspec.Struct, frozen=True):
    id: int
    title: str = ""
    rev: int = 0


class Model(pydantic.BaseModel, frozen=True):
    id: int
    title: str = ""
    rev: int = 0


@pytest.fixture
def pages():
    return Table("page", Page, key="id", revision="rev")


SAVES = {
    "put": lambda db, table, record: table.put(db, record),
    "put_many": lambda db, table, record: table.put_many(db, [record]),
    "pessimistic": lambda db, table, record: db.run(table.put, record, pessimistic=True),
    "batch": batch_put,
}
CHANGES = {
    **{name: lambda db, table, save=save: save(db, table, table.get(db, 1)) for name, save in SAVES.items()},
    "update": lambda db, table: table.update(db, 1, title="other"),
    "backfill": lambda db, table: table.select(table.c.id == 1).backfill(db, lambda _: {"title": "other"}),
    "empty update": lambda db, table: table.update(db, 1),
    "load": lambda db, table: bulk.load(db, table, [Page(1, "loaded")]),
}
OPTIONS = [{}, {"index": ["rev", "title"], "expires": "until"}]


@each_value(
    pytest.mark.parametrize("options", OPTIONS, ids=["plain", "indexed"]), pytest.mark.parametrize("change", CHANGES)
)
def test_every_write_makes_older_records_stale(db, change, options):
    pages = Table("page", Page, key="id", revision="rev", **options)
    form = pages.insert(db, Page(1, "first"))
    CHANGES[change](db, pages)
    stored = pages.get(db, 1)
    assert (form.rev, stored.rev) == (1, 2)
    for save in SAVES.values():
        for stale in (form, Page(1, "never stored")):
            with pytest.raises(StaleRow, match="key 1: the row of table 'page' has version 2 now") as caught:
                save(db, pages, stale)
            assert (caught.value.stored, caught.value.key, caught.value.field) == (2, 1, "rev")
    assert pages.get(db, 1) == stored
    assert pages.check(db).is_sound


@pytest.mark.parametrize("save", SAVES)
@pytest.mark.parametrize("is_expired", [False, True])
def test_a_row_that_is_gone_stays_gone(db, save, is_expired):
    pages = Table("page", Page, key="id", revision="rev", expires="until")
    form = pages.put(db, Page(1))
    if is_expired:
        form = dataclasses.replace(pages.update(db, 1, until=PAST), until=None)
    else:
        pages.delete(db, 1)
    with pytest.raises(StaleRow, match="was deleted") as caught:
        SAVES[save](db, pages, form)
    assert caught.value.stored is None
    assert pages.get(db, 1) is None
    assert pages.insert(db, Page(1)).rev == (3 if is_expired else 1)


@each_value(
    pytest.mark.parametrize("cls", [Page, Struct, Model]),
    pytest.mark.parametrize("options", [{}, {"groups": {"text": ["title"]}}, {"keys": "text"}, {"codec": "msgpack"}]),
    every_driver,
)
def test_writes_return_the_stored_record_and_leave_the_given_one(driver, cls, options):
    table, db, do = Table("page", cls, key="id", revision="rev", **options), driver.db, driver.do
    given = cls(id=1, title="a")
    first = do(table.insert(db, given))
    second = do(table.put(db, first))
    third = do(table.update(db, 1, title="b"))
    assert [one.rev for one in (given, first, second, third)] == [0, 1, 2, 3]
    assert do(table.get(db, 1)) == third
    with pytest.raises(RowExists):
        do(table.insert(db, given))


def test_one_stale_record_stops_put_many_but_not_a_batch(db, pages):
    one, two = pages.put_many(db, [Page(1), Page(2)])
    pages.update(db, 2)
    with pytest.raises(StaleRow):
        pages.put_many(db, [one, two])
    with failing_batch(db) as batch:
        for record in (one, two, Page(3)):
            batch.put(pages, record)
    assert list(batch.result.errors) == [("page", 2)]
    assert [page.rev for page in pages.get_many(db, [1, 2, 3])] == [2, 2, 1]


def test_of_concurrent_saves_exactly_one_succeeds(db, pages):
    form = pages.insert(db, Page(1))

    def save(_):
        try:
            return pages.put(db, form)
        except StaleRow:
            return None

    with ThreadPoolExecutor(4) as pool:
        assert [page for page in pool.map(save, range(8)) if page] == [Page(1, rev=2)]


def test_a_load_keeps_revisions_and_never_lowers_them(db, pages):
    for revisions in ([7, 1], [8, 2]):
        assert bulk.load(db, pages, [Page(1, rev=7), Page(2)]).is_complete
        assert [page.rev for page in pages.get_many(db, [1, 2])] == revisions


def test_rows_of_a_release_without_the_field(db, pages):
    old = Table("page", dataclasses.make_dataclass("Old", [("id", int), ("title", str)]), key="id")
    put_unstored(db, old, old.cls(1, "old"))
    assert pages.put(db, pages.get(db, 1)).rev == 1
    old.update(db, 1, title="noticed")
    assert pages.get(db, 1) == Page(1, "noticed", 2)
    old.put(db, old.cls(1, "replaced"))
    assert pages.get(db, 1) == Page(1, "replaced", 3)


def test_maintenance_that_changes_no_field_keeps_the_revision(db, pages):
    form = pages.put(db, Page(1))
    newer = Table("page", Page, key="id", revision="rev", index=["title"], version=1)
    newer.check(db, repair=True)
    newer.build_index(db, "title")
    assert pickle.loads(pickle.dumps(newer)).put(db, form).rev == 2


def test_bad_input(db, pages):
    for field, text in [("revison", "one of the fields"), ("title", "type int"), ("id", "key"), (1, "one of")]:
        with pytest.raises(SchemaError, match=text):
            Table("page", Page, key="id", revision=field)
    with pytest.raises(SchemaError, match="of a group"):
        Table("other", Page, key="id", revision="rev", groups={"g": ["rev"]})
    with pytest.raises(RowError, match="is the revision, which every write increments"):
        pages.update(db, 1, rev=5)
    with pytest.raises(RowError, match="is the revision"):
        pages.select(id=1).update(db, rev=5)
    for wrong in (Page(1, rev=None), Page(1, rev=True), {"id": 1}):
        with pytest.raises(pytikv.InvalidArgument, match=r"must be int|stores records of class Page"):
            pages.put(db, wrong)


def test_put_many_accepts_one_save_of_a_revision(db, pages):
    first = pages.put(db, Page(1))
    with pytest.raises(StaleRow):
        pages.put_many(db, [dataclasses.replace(first, title=title) for title in "ab"])
    assert pages.get(db, 1) == first
    assert pages.put_many(db, [first, Page(1, "next", 2)])[-1] == pages.get(db, 1) == Page(1, "next", 3)


@pytest.mark.parametrize("max_items", [None, 1])
def test_a_batch_judges_the_writes_of_one_row_in_their_order(db, pages, max_items):
    pages.put_many(db, [Page(1), Page(2)])
    with failing_batch(db, max_items=max_items) as batch:
        batch.put(pages, Page(1, "saved", 1))
        batch.put(pages, Page(1, "stale", 1))
        batch.delete(pages, 2)
        batch.put(pages, Page(2, "new"))
    assert {item: type(error) for item, error in batch.result.errors.items()} == {("page", 1): StaleRow}
    assert pages.select().all(db) == [Page(1, "saved", 2), Page(2, "new", 1)]


@pytest.mark.parametrize(("field", "revision"), [(("rev", int), 0), (("rev", int, 0), 0), (("rev", int, 4), 4)])
def test_a_row_without_the_field_has_its_default_revision(db, field, revision):
    old, new = (dataclasses.make_dataclass("Page", [("id", int), *more]) for more in ([], [field]))
    put_unstored(db, Table("page", old, key="id"), old(1))
    assert Table("page", new, key="id", revision="rev").put(db, new(1, revision)).rev == revision + 1


def test_a_class_that_runs_code_decides_the_revision_of_a_stored_row(db):
    def absolute(row):
        row.cents = abs(row.cents)

    old, new = release(CENTS), release(CENTS, members={"__post_init__": absolute}, revision="cents")
    put_unstored(db, old, old.cls(0, 0), old.cls(1, -5))
    assert [row.cents for row in new.put_many(db, new.get_many(db, [0, 1]))] == [1, 6]


def test_a_record_with_a_revision_needs_an_id_only_if_that_is_none():
    table = release(("line", int | None, 0), CENTS, key="line", ids=Sequence("line"), revision="cents")
    for line, revision, wanted in [(0, 0, True), (0, 1, False), (None, 1, True), (5, 0, False)]:
        assert writer_of(table).needs_id(table.cls(1, line, revision)) == wanted
