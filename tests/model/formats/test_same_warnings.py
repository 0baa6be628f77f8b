"""What the command line says of a load or an export, the Python function logs as a warning."""

import asyncio
import dataclasses
import json

import msgspec
import pydantic
import pytest

import pytikv
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.support.load_reports import load_report, stopped_load

LACKS_PHONE = "the source lacks 'phone': new rows get defaults"


@dataclasses.dataclass
class Shop:
    id: int
    phone: str | None = None


class ShopStruct(msgspec.Struct, rename={"phone": "tel"}):
    id: int
    phone: str | None = None


class ShopModel(pydantic.BaseModel):
    id: int
    phone: str | None = pydantic.Field(None, validation_alias=pydantic.AliasChoices("phone", "tel"))


class OpenShop(ShopModel, extra="allow"):
    pass


@pytest.fixture
def shops():
    return Table("shop", Shop, key="id")


@pytest.fixture(params=["blocking", "asyncio"])
def call(request, new_place):
    """Return a function that calls `load` or `export` with a client of either kind."""
    url = new_place().url

    def blocking(function, *arguments, **options):
        with pytikv.TransactionClient.connect(url) as db:
            return function(db, *arguments, **options)

    async def awaited(function, *arguments, **options):
        async with await pytikv.AsyncTransactionClient.connect(url) as db:
            return await function(db, *arguments, **options)

    if request.param == "blocking":
        return blocking
    return lambda *arguments, **options: asyncio.run(awaited(*arguments, **options))


def source_of(rows, kind, folder):
    if kind == "dicts":
        return iter(rows)
    lines = list(map(json.dumps, rows))
    if kind == "csv":
        lines = [",".join(rows[0]), *(",".join(map(str, row.values())) for row in rows)]
    path = folder / f"shops.{kind}"
    path.write_text("\n".join(lines))
    return path


class Interrupted(Exception):
    pass


def interrupt(report):
    raise Interrupted


@pytest.mark.parametrize("kind", ["dicts", "csv", "jsonl"])
def test_each_note_of_a_load_is_logged_once(call, shops, tmp_path, caplog, kind):
    report = call(load, shops, source_of([{"id": 1}, {"id": 2}], kind, tmp_path), max_bytes=1)
    assert report.notes == [LACKS_PHONE]
    assert caplog.messages == [f"the load into table 'shop': {note}" for note in report.notes]


@pytest.mark.parametrize("kind", ["dicts", "csv", "jsonl"])
def test_a_load_that_ends_early_still_names_the_fields_that_its_source_lacks(db, shops, tmp_path, caplog, kind):
    rows = [{"id": 1}, {"id": "bad"}, {"id": 3}]
    assert stopped_load(db, shops, source_of(rows, kind, tmp_path)).notes == [LACKS_PHONE]
    with pytest.raises(Interrupted):
        load(db, shops, source_of(rows, kind, tmp_path), on_progress=interrupt)
    assert caplog.text.count(LACKS_PHONE) == 2


@pytest.mark.parametrize("cls", [Shop, ShopStruct, ShopModel, OpenShop])
@pytest.mark.parametrize("kind", ["dicts", "jsonl"])
def test_a_load_stops_exactly_if_a_value_would_be_dropped(db, tmp_path, cls, kind):
    shops = Table("shop", cls, key="id")
    for name in ("phone", "tel", "telephone"):
        shops.delete(db, 1)
        error = load_report(db, shops, source_of([{"id": 1, name: "5"}], kind, tmp_path)).error
        report = load(db, shops, source_of([{"id": 1, name: "5"}], kind, tmp_path), drop_columns=True)
        is_dropped = shops.get(db, 1).phone is None
        assert (LACKS_PHONE in report.notes) == is_dropped
        assert ("would drop" in str(error)) == (is_dropped and cls is not OpenShop)


def test_dicts_with_endless_names_get_a_short_error_or_no_note(db, shops):
    rows = [{"id": n, "phone": "5", f"visit {n}": 1} for n in range(500)]
    assert len(str(stopped_load(db, shops, rows).error)) < 500
    assert load(db, shops, rows, drop_columns=True).notes == []


def test_an_export_that_continues_warns_of_its_old_rows(call, shops, tmp_path, caplog):
    target = tmp_path / "shops.jsonl"
    call(load, shops, [Shop(1, "old")])
    with pytest.raises(Interrupted):
        call(export, shops, target, on_progress=interrupt)
    call(load, shops, [Shop(1, "new")])
    [note] = call(export, shops, target).notes
    assert "continued an unfinished export" in note
    assert call(export, shops, target).notes == []
    assert "new" in target.read_text()
    assert caplog.messages == [f"the export of table 'shop': {note}"]


def test_an_export_of_a_named_moment_continues_without_a_warning(db, shops, tmp_path):
    shops.put(db, Shop(1))
    target, ts = tmp_path / "shops.csv", db.current_timestamp()
    with pytest.raises(Interrupted):
        export(db, shops, target, ts=ts, on_progress=interrupt)
    assert export(db, shops, target, ts=ts).notes == []


def test_an_export_counts_formulas(call, shops, tmp_path):
    call(load, shops, [Shop(1, "=1+1")])
    for target in (tmp_path / "shops.csv", "-"):
        assert call(export, shops, target, format="csv").formulas == 1
        assert call(export, shops, target, format="csv", spreadsheet=False).formulas == 1


@pytest.mark.parametrize("decorate", [dataclasses.dataclass, pydantic.dataclasses.dataclass])
def test_a_dict_may_lack_a_derived_field_as_a_file_may(db, decorate):
    @decorate
    class Order:
        id: int
        prices: tuple[int, ...]
        total: int = dataclasses.field(init=False)

        def __post_init__(self):
            self.total = sum(self.prices)

    table = Table("order", Order, key="id")
    report = load(db, table, [{"id": 1, "prices": [2, 3]}, {"id": 2, "prices": "many"}, {"id": 3}], max_errors=3)
    assert table.select().all(db) == [Order(1, (2, 3))]
    assert ["prices" in error.reason for error in report.errors] == [True, True]
    assert not report.notes
