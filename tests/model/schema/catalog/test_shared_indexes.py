"""Two programs whose tables have text keys, and indexes with the same keys."""

import dataclasses

import pytest

from pytikv.client.handover import put_all
from pytikv.model import Index, SchemaError, Table
from pytikv.model.storage import registry
from tests.support.cases import each_value
from tests.support.user_releases import data_of


@dataclasses.dataclass
class Row:
    id: int
    status: str


@pytest.fixture
def declare(monkeypatch):
    """Return a function that declares a table as a program of its own does."""

    def declared(name, **options):
        monkeypatch.setattr(registry, "_registered", {})
        return Table(name, Row, key="id", keys="text", **options)

    return declared


def stored(db, prefix=b""):
    return dict(db.snapshot().scan_prefix(prefix))


@each_value(
    pytest.mark.parametrize("has_rows", [False, True]), pytest.mark.parametrize("name", ["status", "status_open"])
)
def test_a_table_cannot_take_the_keys_of_another_tables_index(db, declare, name, has_rows):
    course = declare("course", index=["status"])
    course.put(db, Row(1, "open"))
    if has_rows:
        declare("wallet").put(db, Row(2, "open"))

    wallet = declare("wallet", index=[Index("status", name=name)])
    before = data_of(db, wallet)
    for change in (lambda: wallet.put(db, Row(3, "open")), lambda: wallet.build_index(db, name)):
        with pytest.raises(SchemaError, match=f"index '{name}' of table 'wallet' overlap .* table 'course'"):
            change()
    assert data_of(db, wallet) == before

    declare("wallet", index=[Index("status", name="wallet_status")]).put(db, Row(3, "open"))
    declare("wallet", index=["status"], prefix=b"w/").put(db, Row(3, "open"))
    assert course.select(status="open").count(db) == 1


@pytest.mark.parametrize("has_catalog", [False, True])
@pytest.mark.parametrize("kind", ["index", "unique"])
def test_tables_that_already_share_an_index_are_read_and_keep_their_entries(db, declare, kind, has_catalog):
    course = declare("course", **{kind: ["status"]})
    course.put_many(db, [Row(1, "a"), Row(2, "b"), Row(5, "e")])
    rows = [Row(3, "b"), Row(4, "c")]
    declare("wallet", prefix=b"w/", **{kind: ["status"]}).put_many(db, rows)
    with db.begin() as txn:
        for key, value in stored(db, b"w/").items():
            if has_catalog or b"catalog_" not in key:
                put_all(txn, {key.removeprefix(b"w/"): value})
    wallet = declare("wallet", **{kind: ["status"]})
    assert [wallet.select(status=row.status).first(db) for row in rows] == rows

    # Reads never write, so other tables know of this one only from its first write on.
    wallet.put(db, rows[0])
    entries = stored(db, b"idx_")
    db.run(lambda txn: txn.delete(max(entries)))
    with pytest.warns(UserWarning, match="shares its text keys with table 'wallet'"):
        report = course.check(db.with_options(strict=False), repair=True)
    assert (report.repaired, report.is_sound) == (1, False)
    assert stored(db, b"idx_") == entries
    with pytest.raises(SchemaError, match="shares its text keys"):
        course.check(db)
