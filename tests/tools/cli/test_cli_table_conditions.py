"""A condition finds the same rows for each kind of class, with and without the module."""

import dataclasses
import datetime
import decimal
import ipaddress
import pathlib
import sys
import types

import pydantic
import pytest

from pytikv.model import Table

MARCH = datetime.datetime(2026, 3, 1, tzinfo=datetime.UTC)
DAY = datetime.timedelta(days=1)
FIELDS = {
    "id": (int, 1, 2),
    "wait": (datetime.timedelta, 2 * DAY, DAY),
    "host": (ipaddress.IPv4Address, ipaddress.IPv4Address("10.0.0.1"), ipaddress.IPv4Address("10.0.0.2")),
    "path": (pathlib.Path, pathlib.Path("a/b"), pathlib.Path("c")),
    "pair": (tuple[int, str], (1, "a"), (2, "b")),
    "sizes": (set[int], {1}, {2}),
    "times": (list[datetime.datetime], [MARCH], []),
    "prices": (dict[int, decimal.Decimal], {1: decimal.Decimal("1.5")}, {}),
    "site": (pydantic.HttpUrl, pydantic.HttpUrl("https://example.org/"), pydantic.HttpUrl("https://example.com/")),
    "sent": (datetime.datetime, MARCH, MARCH - DAY),
}
FINDING_THE_FIRST = [
    "wait>P1D",
    "wait=P2D..P3D",
    "host=10.0.0.1",
    f"path={pathlib.Path('a/b')}",
    'pair=[1,"a"]',
    "sizes=[1]",
    'times=["2026-03-01T00:00:00Z"]',
    'prices={"1":"1.5"}',
    "site=https://example.org/",
    "sent>=2026-03-01",
    "sent=2026-03-01..2026-03-02",
]
CLASSES = [
    dataclasses.make_dataclass("Dock", [(name, field[0]) for name, field in FIELDS.items()]),
    pydantic.create_model("Dock", **{name: (field[0], ...) for name, field in FIELDS.items()}),
]


@pytest.mark.parametrize("options", [(), ("--tables", "docks")], ids=["reflected", "declared"])
@pytest.mark.parametrize("cls", CLASSES, ids=["dataclass", "pydantic"])
def test_the_text_of_a_condition_gets_the_type_of_its_field(run, new_place, monkeypatch, cls, options):
    module, place = types.ModuleType("docks"), new_place()
    module.docks = Table("dock", cls, key="id", index=["sent"])
    monkeypatch.setitem(sys.modules, "docks", module)
    with place.connect() as db:
        module.docks.put_many(db, [cls(**{name: field[at] for name, field in FIELDS.items()}) for at in (1, 2)])
    for word in FINDING_THE_FIRST:
        done = run("table", "query", "dock", word, "--scan", "--json", *options, "--url", place.url)
        assert (done.code, "10.0.0.1" in done.out, "10.0.0.2" in done.out) == (0, True, False), (word, done.err)
        assert ("UTC" in done.err) == word.startswith("sent")
