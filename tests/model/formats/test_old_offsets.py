"""Before a place had standard time, the offset of its zone has seconds. A load keeps the instant."""

import datetime

import pytest

from pytikv.model.bulk import load
from tests.model.binding.stores import users


@pytest.mark.parametrize("text", ["1900-01-01 00:00:00+00:19:32", "1880-05-06 07:08:09.5-04:56:02"])
def test_an_offset_with_seconds_keeps_its_instant(db, tmp_path, text):
    table = users(at=datetime.datetime, all=list[datetime.datetime])
    (tmp_path / "dump").write_text(f'1\t{text}\t{{"{text}"}}\n')
    assert load(db, table, tmp_path / "dump", format="dump", columns=("id", "at", "all")).errors == []
    moment = datetime.datetime.fromisoformat(text)
    assert table.get(db, 1) == table.cls(id=1, at=moment, all=[moment])


def test_a_time_zone_may_have_had_such_an_offset(db, tmp_path):
    table = users(at=datetime.datetime)
    (tmp_path / "users.csv").write_text("id,at\n1,1900-01-01 00:00:00\n")
    assert load(db, table, tmp_path / "users.csv", time_zone="Asia/Kolkata").errors == []
    assert table.get(db, 1).at == datetime.datetime.fromisoformat("1900-01-01 00:00:00+05:21:10")
