"""An export that fails on its class leaves no progress file.

If it only fails to replace the target file, its error says that the exported rows are kept.
"""

import dataclasses
import errno
from pathlib import Path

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


def test_an_export_that_cannot_replace_its_target_says_that_the_rows_are_kept(db, tmp_path, monkeypatch):
    orders, target = Table("order", PlainOrder, key="id"), tmp_path / "orders.csv"
    orders.put(db, PlainOrder(1, 7))
    replace = Path.replace

    def refuse_target(source, path):
        if path == target:
            raise OSError(errno.EBUSY, "Device or resource busy", str(source))
        return replace(source, path)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "replace", refuse_target)
        with pytest.raises(OSError, match=r"busy; the exported rows are kept.*orders\.csv'"):
            export(db, orders, target)
    orders.put(db, PlainOrder(2, 8))
    assert "continued an unfinished export" in export(db, orders, target).notes[0]
    assert target.read_text().split() == ["id,customer", "1,7"]
