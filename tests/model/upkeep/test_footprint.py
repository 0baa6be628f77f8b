"""The keys of a stored table are known without its class."""

import pytest

from pytikv.codec.tuples import encode
from pytikv.errors import InvalidArgument
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.storage.dispatch import in_client
from pytikv.model.upkeep import sizes
from pytikv.model.upkeep.footprint import TableLocation, footprint, later_sequence, renamed, sequence_name
from tests.support.table_parts import key_ranges_of
from tests.support.user_releases import NAME, filled, release

TUPLES, TEXTS = TableLocation("user", b"", is_text=False), TableLocation("user", b"", is_text=True)
CATALOG = CatalogRow({"name": "ready"}, {"build age": b"key"}).encode()


def test_a_copy_loses_positions_and_with_text_keys_its_indexes():
    assert CatalogRow.decode(renamed(footprint(TUPLES, CATALOG), "old_user").catalog) == CatalogRow(
        {"name": "ready"}, {}, original="user"
    )
    assert renamed(footprint(TUPLES, None), "idx").catalog is None
    copy = renamed(footprint(TEXTS, CATALOG), "old")
    assert CatalogRow.decode(copy.catalog) == CatalogRow({}, {}, foreign={"name": "user"})
    assert CatalogRow.decode(renamed(copy, "user").catalog) == CatalogRow({}, {})
    for name in ("old_user", "idx", "catalog"):
        with pytest.raises(InvalidArgument, match="such as 'user-before'"):
            renamed(footprint(TEXTS, CATALOG), name)


def test_the_later_value_of_a_sequence_wins():
    low, high = encode((9,)), encode((300,))
    assert later_sequence(low, high) == later_sequence(high, low) == later_sequence(None, high) == high


def test_a_damaged_description_names_no_sequence():
    assert sequence_name(TUPLES, b"{") is None


def test_the_size_of_rows_includes_their_groups(db, monkeypatch):
    monkeypatch.setattr(sizes, "_PAIRS_IN_SNAPSHOT", 2)
    table = filled(db, release(NAME, groups={"large": ["name"]}, index=["id"]), 3)
    spans = key_ranges_of(table)
    rows, groups, entries = (sum(len(key + value) for key, value in db.snapshot().scan(*span)) for span in spans)
    measured = in_client(db, sizes.measure, TUPLES, ["unbuilt"], lambda *_: None)
    assert measured == ((3, rows + groups), {"id": (3, entries), "unbuilt": (0, 0)})
