"""A record comes back equal, or `put` refuses it and names the field: for generated classes, codecs and files."""

import dataclasses
import itertools

import msgspec
import pytest
from hypothesis import HealthCheck, event, given, settings
from hypothesis import strategies as st

import pytikv
from pytikv.model import RowError, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.support.generated_classes import exposed, records
from tests.support.table_parts import field_names_of

numbers = itertools.count()


@pytest.fixture(scope="module")
def db(new_module_place):
    with pytikv.TransactionClient.connect(new_module_place().url) as client:
        yield client


@pytest.mark.parametrize("codec", ["json", "msgpack"])
@settings(max_examples=25, deadline=None, suppress_health_check=list(HealthCheck))
@given(data=st.data())
def test_a_record_comes_back_equal_or_is_refused(db, tmp_path_factory, codec, data):
    cls, values, is_sure = data.draw(records(2))
    record = data.draw(values)
    groups = data.draw(st.sampled_from([None, {"apart": ["field_0"]}]))

    def declared():
        return Table(f"t{next(numbers)}", cls, key="id", codec=codec, groups=groups)

    table, wanted = declared(), exposed(record)
    refusal = refusal_of(db.run, table.put, record)
    assert exposed(record) == wanted
    if refusal is not None:
        event("refused")
        assert not is_sure, refusal
        assert refusal.field, refusal
        assert table.get(db.snapshot(), 1) is None
        return
    assert exposed(table.get(db.snapshot(), 1)) == wanted
    assert exposed(table.get(db.snapshot(), 1, fields=["field_0"])) == exposed({"field_0": record.field_0})
    assert exposed(db.run(lambda txn: table.update(txn, 1, id=1))) == wanted
    assert exposed(table.get(db.snapshot(), 1)) == wanted

    for suffix in ("jsonl", "csv"):
        file = tmp_path_factory.getbasetemp() / f"{table.name}.{suffix}"
        refusal = refusal_of(export, db, table, file)
        if refusal is not None:
            event("not exported")
            assert not is_sure, refusal
            assert codec == "msgpack", refusal
            assert refusal.field, refusal
            continue
        copy = declared()
        report = load(db, copy, file)
        # A CSV file does not say who wrote it, so a lone `1.125` gets a note even in an export.
        notes = [note for note in report.notes if suffix != "csv" or "is read as a decimal mark" not in note]
        # JSON leaves out a field that is UNSET, and the load says so.
        if suffix == "jsonl" and any(getattr(record, name) is msgspec.UNSET for name in field_names_of(table)):
            notes = [note for note in notes if not note.startswith("the source lacks ")]
        assert (report.errors, notes) == ([], []), file.read_text()
        assert exposed(copy.get(db.snapshot(), 1)) == wanted, file.read_text()


def refusal_of(function, *arguments):
    try:
        function(*arguments)
    except RowError as error:
        return error
    return None


@dataclasses.dataclass
class Price:
    currency: str

    def __post_init__(self):
        if self.currency != "EUR":
            raise KeyError(self.currency)


def test_the_field_is_named_although_the_error_of_its_class_names_none(db):
    table = Table("offer", dataclasses.make_dataclass("Offer", [("id", int), ("price", Price)]), key="id")
    price = Price("EUR")
    price.currency = "other"
    assert refusal_of(table.put, db, table.cls(1, price)).field == "price"
