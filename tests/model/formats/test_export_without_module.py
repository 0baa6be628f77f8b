"""An export of a reflected table loads back to the same rows, or the export or the load is refused."""

import dataclasses
import datetime
import itertools
import json
import re
from pathlib import Path

import msgspec
import pydantic
import pytest
from hypothesis import HealthCheck, Phase, assume, event, given, settings
from hypothesis import strategies as st

import pytikv
from pytikv.files.readers import BadRow
from pytikv.model import RowError, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.formats.sources.row_source import FileOptions, row_source
from pytikv.model.records.equality import is_kept
from pytikv.model.records.hints import reachable
from pytikv.model.transfer.load.load_options import field_mapping_of
from tests.model.binding.automatic import sample_0_6
from tests.support.cases import each_value
from tests.support.direct_writes import write_pairs
from tests.support.generated_classes import exposed, records
from tests.support.load_reports import stopped_load

FORMATS = ("jsonl", "csv", "parquet")
numbers = itertools.count()
each_format = pytest.mark.parametrize("suffix", FORMATS)
each_kind = pytest.mark.parametrize("kind", ["dataclass", "struct", "pydantic"])


@pytest.fixture(scope="module")
def db(new_module_place):
    with pytikv.TransactionClient.connect(new_module_place().url) as client:
        yield client


@pytest.fixture
def name():
    return f"t{next(numbers)}"


def exported(db, name, folder, suffix):
    file = folder / f"{name}.{suffix}"
    export(db, Table.reflect(db, name), file)
    return file


def read(table, file):
    """Return the records or bad rows of a file, and the notes."""
    notes = []
    with row_source(field_mapping_of(table, notes.append), file, FileOptions()).open() as opened:
        return [row if isinstance(row, BadRow) else row[1] for row in opened.rows], notes


def class_of(kind, **fields):
    """Return a class with the key `id`. Each field is a type and a default."""
    if kind == "pydantic":
        return pydantic.create_model("Row", id=(int, ...), **fields)
    listed = [("id", int), *((name, *field) for name, field in fields.items())]
    if kind == "struct":
        return msgspec.defstruct("Row", listed, rename="camel")
    return dataclasses.make_dataclass("Row", listed)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("codec", ["json", "msgpack"])
@settings(max_examples=16, deadline=None, suppress_health_check=list(HealthCheck), phases=[Phase.generate])
@given(data=st.data())
def test_generated_records_load_back_unless_the_export_is_refused(db, tmp_path_factory, codec, data):
    cls, values, is_sure = data.draw(records(1))
    assume(is_sure)
    record = data.draw(values)
    table = Table(f"t{next(numbers)}", cls, key="id", codec=codec)
    table.put(db, record)
    for suffix in FORMATS:
        try:
            file = exported(db, table.name, tmp_path_factory.getbasetemp(), suffix)
        except RowError:
            event(f"not exported as {suffix}")
            continue
        (back,), _ = read(table, file)
        # Parquet has a column of floats for `int | float`, so an int comes back as the float that equals it.
        is_widened = suffix == "parquet" and not {int, float}.difference(reachable(cls))
        assert exposed(back) == exposed(record) or (is_widened and is_kept(record, back)), suffix


@each_format
def test_urls_and_secrets_load_back(db, name, tmp_path, suffix):
    cls = class_of("pydantic", site=(pydantic.HttpUrl, ...), secret=(pydantic.SecretStr | None, None))
    rows = [cls(id=1, site="https://example.org/", secret="k1"), cls(id=2, site="https://example.org/a")]
    Table(name, cls, key="id").put_many(db, rows)
    copy = Table(f"{name}_copy", cls, key="id")
    report = load(db, copy, exported(db, name, tmp_path, suffix))
    assert (report.errors, report.notes, copy.select().all(db)) == ([], [], rows)


@each_format
def test_nested_structs_with_other_stored_names_load_back(db, name, tmp_path, suffix):
    part = class_of("struct", in_grams=(int, 0))
    cls = class_of(
        "struct",
        first_part=(part | msgspec.UnsetType, msgspec.UNSET),
        pair=(tuple[int, part] | msgspec.UnsetType, msgspec.UNSET),
        by_name=(dict[str, list[part]], {}),
    )
    table, row = Table(name, cls, key="id"), cls(1, part(1, 5), (2, part(2, 6)), {"in_grams": [part(3, 7)]})
    table.put(db, row)
    assert read(table, exported(db, name, tmp_path, suffix)) == ([row], [])


@pytest.mark.parametrize("suffix", ["csv", "parquet"])
def test_an_unset_field_is_not_exported_as_none(db, name, tmp_path, suffix):
    cls = class_of("struct", size=(int | msgspec.UnsetType | None, msgspec.UNSET))
    Table(name, cls, key="id").put(db, cls(1))
    with pytest.raises(RowError, match="the row lacks this field"):
        exported(db, name, tmp_path, suffix)


@each_value(each_format, each_kind)
def test_new_fields_load_back(db, name, tmp_path, suffix, kind):
    older = class_of(kind, kg=(float, 0.0))
    newer = class_of(kind, kg=(float, 0.0), in_grams=(int, 0), day=(datetime.date | None, None), code=(bytes, b""))
    old = Table(name, older, key="id", version=1)
    new = Table(name, newer, key="id", version=1)
    old.put(db, older(id=1, kg=1.5))
    new.put(db, row := newer(id=2, kg=2.5, in_grams=2500, day=datetime.date(2026, 3, 1), code=b"\xff"))
    file = exported(db, name, tmp_path, suffix)
    assert read(new, file) == ([newer(id=1, kg=1.5), row], [])

    assert read(old, file) == ([older(id=1, kg=1.5), older(id=2, kg=2.5)], [])
    refused = stopped_load(db, Table(name + "_copy", older, key="id", version=1), file)
    assert re.search(r"the source has '\w+', '\w+', '\w+', which the class would drop", str(refused.error))


@each_format
def test_a_row_without_its_upgrade_is_refused(tmp_path, suffix):
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        stored = json.loads(Path(sample_0_6.__file__).with_suffix(".json").read_text())
        write_pairs(db, {bytes.fromhex(key): bytes.fromhex(value) for key, value in stored.items()})
        table = sample_0_6.upgraded(upgrade={0: sample_0_6.to_cents})
        rows, _ = read(table, exported(db, table.name, tmp_path, suffix))
        waiting = [row for row in rows if isinstance(row, BadRow)]
        assert waiting
        assert all("version 0" in row.reason for row in waiting)
        assert all(row == table.get(db, row.id) for row in rows if row not in waiting)


@each_value(each_format, each_kind)
def test_a_column_under_an_old_name_is_its_field(db, name, tmp_path, suffix, kind):
    older = class_of(kind, mail=(str, ""), size=(int | str, 0))
    newer = class_of(kind, email=(str, ""), width=(int | str, 0))
    Table(name, older, key="id").put(db, older(id=1, mail="a@example.org", size="5"))
    new = Table(name, newer, key="id", renamed={"mail": "email", "size": "width"})
    assert read(new, exported(db, name, tmp_path, suffix)) == ([newer(id=1, email="a@example.org", width="5")], [])


@pytest.mark.parametrize(
    ("members", "reason"),
    [('"mail": "a", "email": "b"', "old name 'mail'"), ('"@version": "x"', "version"), ('"@protobuf": ""', "bytes")],
)
def test_an_unclear_row_is_refused(tmp_path, members, reason):
    table = Table("user", class_of("dataclass", email=(str, "")), key="id", renamed={"mail": "email"})
    file = tmp_path / "user.jsonl"
    file.write_text(f'{{"id": 1, {members}}}\n')
    (row,), _ = read(table, file)
    assert reason in row.reason
