"""An export whose class is refused leaves nothing that a later export could continue."""

import dataclasses

import pytest
from sqlalchemy.orm import registry
from sqlmodel import Field, SQLModel

from pytikv import Outcome
from pytikv.model import SchemaError, Table
from pytikv.model.export import export


class Base(SQLModel, registry=registry()):
    pass


class Order(Base, table=True):
    id: int = Field(primary_key=True)
    customer: int = Field(foreign_key="elsewhere.id")


@dataclasses.dataclass
class PlainOrder:
    id: int
    customer: int


@pytest.mark.parametrize("name", ["orders.csv", "-"])
def test_the_export_after_a_refused_one_has_the_newest_rows(db, tmp_path, name):
    plain, refused = Table("order", PlainOrder, key="id"), Table("order", Order, key="id")
    target = tmp_path / "orders.csv"
    plain.put(db, PlainOrder(1, 7))
    with pytest.raises(SchemaError, match="elsewhere") as caught:
        export(db, refused, name if name == "-" else target)
    assert caught.value.outcome is Outcome.NOT_APPLIED
    assert list(tmp_path.iterdir()) == []

    plain.put(db, PlainOrder(2, 8))
    with pytest.warns(UserWarning, match="ignores rules"):
        export(db.with_options(strict=False), refused, target)
    assert target.read_text().split() == ["id,customer", "1,7", "2,8"]
