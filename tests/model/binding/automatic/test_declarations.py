"""Ways to declare a class that an automatic schema must understand."""

import dataclasses
from typing import TYPE_CHECKING, ClassVar

import msgspec
import pydantic
import pytest

from pytikv.model import SchemaError, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.model.binding.automatic.tables import record, table
from tests.support.table_parts import row_key_of

if TYPE_CHECKING:
    from logging import Logger


@pytest.mark.parametrize("hint", [list[str], dict[str, int], set[int], tuple[int, ...]], ids=str)
def test_an_empty_container_with_type_arguments_is_a_constant_default(db, hint):
    old = table()
    old.put(db, old.cls(1))
    for cls in (
        record(id=int, items=(hint, dataclasses.field(default_factory=hint))),
        msgspec.defstruct("Row", [("id", int), ("items", hint, msgspec.field(default_factory=hint))]),
        pydantic.create_model("Row", id=int, items=(hint, pydantic.Field(default_factory=hint))),
    ):
        new = Table("t", cls, key="id")
        assert new.get(db, 1) == cls(id=1)
    new.put(db, cls(id=2))


class Logging:
    log: Logger


@dataclasses.dataclass
class Inner:
    size: int = 0
    log: ClassVar[Logger]


@dataclasses.dataclass
class Outer(Logging):
    id: int
    inner: Inner = dataclasses.field(default_factory=Inner)


@dataclasses.dataclass
class Quoted:
    id: "int"
    log: "ClassVar[Logger]"


class Struct(msgspec.Struct):
    id: int
    log: ClassVar[Logger]


class Base(msgspec.Struct):
    log: ClassVar[Logger]


class Derived(Base):
    id: int


@pytest.mark.parametrize("cls", [Outer, Quoted, Struct, Derived])
def test_only_fields_need_types_that_exist_at_run_time(db, tmp_path, cls):
    one = Table("t", cls, key="id")
    one.put(db, cls(1))
    assert one.get(db, 1) == cls(1)
    assert "log" not in one.description.fields
    export(db, one, tmp_path / "rows.csv")
    assert load(db, one, tmp_path / "rows.csv").rows == 1


def test_a_field_with_an_unknown_type_is_refused_beside_a_class_variable():
    @dataclasses.dataclass
    class Row:
        id: int
        owner: Logger
        log: ClassVar[Logger]

    with pytest.raises(SchemaError, match="'Logger' is not defined"):
        Table("t", Row, key="id")


class Page(msgspec.Struct, omit_defaults=True):
    id: int
    tenant: str = "main"


def test_a_struct_that_omits_defaults_may_have_one_in_its_key(db, migrations):
    pages = Table("page", Page, key=("tenant", "id"))
    pages.put_many(db, [Page(1), Page(2, "other")])
    assert pages.check(db).problems == []
    migrations.make([pages], "initial")
    migrations.apply(db)
    migrations.finish(db)
    assert migrations.make([pages], "again") is None


def test_the_next_write_adds_the_default_of_a_key_that_the_schema_lacks(db):
    # This is what pytikv 0.7.0 has stored for the struct: the field is required, and a row lacks it.
    required = Table("page", msgspec.defstruct("Page", [("id", int), ("tenant", str)]), key=("tenant", "id"))
    required.put(db, required.cls(1, "main"))
    key = row_key_of(required, ("main", 1))
    db.run(lambda txn: txn.put(key, txn.get(key).replace(b',"tenant":"main"', b"")))
    pages = Table("page", Page, key=("tenant", "id"))
    assert len(pages.check(db).problems) == 1
    pages.put(db, Page(2))
    assert pages.check(db).problems == []


def test_a_nested_model_may_be_completed_after_the_table_is_declared(db):
    class Inner(pydantic.BaseModel):
        later: Later

    class Row(pydantic.BaseModel):
        id: int
        inner: Inner

    one = Table("t", Row, key="id")

    class Later(pydantic.BaseModel):
        counts: dict[int, str]

    Inner.model_rebuild()
    Row.model_rebuild()
    one.put(db, Row(id=1, inner=Inner(later=Later(counts={100: "a", 20: "b"}))))
    # Only a decoder that knows `Later` sorts its keys as numbers.
    assert list(one.get(db, 1).inner.later.counts) == [20, 100]
