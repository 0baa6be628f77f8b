"""Tables and their sequences are found from keys alone, also where a part of the keys is damaged."""

import dataclasses

import pytest

import pytikv
from pytikv.backup import BackupDamaged, BackupError
from pytikv.backup.plan import table_search, tables
from pytikv.backup.plan.start_plan import TargetFacts
from pytikv.backup.plan.table_search import all_tables, data_spans, lost_sequences, point, refuse_cut_tables
from pytikv.backup.spans import Span, any_overlap
from pytikv.model import Sequence, Table
from pytikv.model.upkeep.footprint import ROWS, TableLocation, footprint, sequence_key

ALL = Span("txn", b"", b"")
PLAIN, INDEXED = b'{"indexes": {}}', b'{"indexes": {"age": "ready"}}'
USER, TEXT = TableLocation("user", b"", is_text=False), TableLocation("user", b"", is_text=True)


def row(place, key=b"1"):
    return place.head + (b"" if place.is_text else ROWS) + key


def stored(*places, catalog=PLAIN):
    """Return the pairs of tables with two rows."""
    rows = {row(place, key): b'\x01\x00{"id":1}' for place in places for key in (b"1", b"2")}
    return rows | {place.catalog_key: catalog for place in places if catalog}


def scan_of(pairs, *damaged):
    def scan(span):
        if any_overlap([span], list(map(point, damaged))):
            raise BackupDamaged("a part is lost")
        yield from sorted(pair for pair in pairs.items() if span.contains(pair[0]))

    return scan


def test_a_search_finds_each_table_once_also_without_its_catalog_row():
    old, nested = TableLocation("old", b"", is_text=False), TableLocation("user", b"z/", is_text=False)
    seeming = {
        TableLocation("none", b"", is_text=False).catalog_key: b"",
        b"catalog_none": b"no catalog",
        b"none_1": b"",
    }
    scan = scan_of(stored(USER, TEXT, nested) | stored(old, catalog=None) | seeming)
    assert [table.place for table in all_tables(scan)] == [old, USER, TEXT, nested]
    assert [table.place for table in all_tables(scan, Span("txn", b"x", b""))] == [nested]
    assert [table.place for table in table_search.text_tables(scan, b"")] == [TEXT]


@pytest.mark.parametrize(("limit", "found", "reported"), [(2, 1, [2]), (3, 2, [])])
def test_a_search_only_ends_after_its_limit_of_other_keys_if_it_can_say_so(monkeypatch, limit, found, reported):
    monkeypatch.setattr(table_search, "MAX_OTHER_KEYS", limit)
    scan = scan_of(stored(USER, TEXT) | dict.fromkeys([b"a", b"b", b"c"], b""))
    limits = []
    assert (len(list(all_tables(scan, on_limit=limits.append))), limits) == (found, reported)
    assert len(list(all_tables(scan))) == 2


def test_only_catalog_rows_and_notes_describe_a_table():
    scan = scan_of(stored(USER, TEXT))
    for place in (USER, TEXT):
        keys = [place.catalog_key, place.description_key, row(place)]
        assert [table_search.describes_a_table(scan, key) for key in keys] == [True, True, False]


@pytest.mark.parametrize(
    ("place", "catalog", "is_refused"),
    [(USER, PLAIN, True), (USER, None, False), (TEXT, INDEXED, True), (TEXT, PLAIN, False)],
)
@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_range_may_lack_rows_only_if_no_index_can_disagree(place, catalog, is_refused, is_damaged):
    scan = scan_of(stored(place, catalog=catalog), *[row(place)] * is_damaged)
    spans = [Span("txn", row(place, b"2"), b"")]
    if is_refused:
        with pytest.raises(BackupError, match=r"only a part of table 'user'.*: take user$"):
            refuse_cut_tables(scan, spans, "take {name}")
    else:
        refuse_cut_tables(scan, spans, "")
    refuse_cut_tables(scan, [Span("raw", row(place, b"2"), b"")], "")


@pytest.mark.parametrize("size", [128, 129, 1000])
@pytest.mark.parametrize("place", [USER, TEXT])
def test_a_table_is_found_around_a_bound_however_long_its_prefix_is(place, size):
    place = place._replace(prefix=b"p" * size)
    scan, cut = scan_of(stored(place, catalog=INDEXED)), [Span("txn", row(place, b"2"), b"")]
    with pytest.raises(BackupError, match="only a part of table 'user'"):
        refuse_cut_tables(scan, cut, "")
    assert table_search.tables_in(scan, cut, []) == [place]
    assert table_search.describes_a_table(scan, place.description_key)


def test_a_lost_range_names_the_tables_that_its_bounds_or_the_manifest_show():
    scan = scan_of({}, USER.catalog_key, TEXT.catalog_key)
    assert table_search.tables_in(scan, [Span("txn", b"", USER.catalog_key + b"\0")], []) == [USER]
    assert table_search.tables_in(scan, [Span("txn", b"a", b"")], [USER.catalog_key, TEXT.catalog_key]) == [TEXT]
    assert table_search.tables_in(scan, [Span("txn", USER.head, b"")], []) == []


def test_damage_hides_a_table_only_if_it_may_have_its_catalog_row():
    assert tables.find_table(scan_of(stored(TEXT), USER.catalog_key), [], "user", None).place == TEXT
    with pytest.raises(BackupDamaged):
        tables.find_table(scan_of(stored(USER), USER.catalog_key), [], "user", None)
    assert tables.find_table(scan_of({}), [USER.catalog_key], "user", None) == footprint(USER, None)


@pytest.mark.parametrize("place", [USER, TEXT])
def test_a_table_without_a_prefix_wins_over_its_namesakes(place):
    places = [place._replace(prefix=b"a/"), place]
    assert tables.find_table(scan_of(stored(*places)), [one.catalog_key for one in places], "user", None).place == place


def test_an_unknown_name_gets_the_first_twenty_known_ones():
    catalogs = [USER._replace(name=f"t{number}").catalog_key for number in range(1, 30)]
    with pytest.raises(BackupError, match=r"no table 'usér' in the backup, only 't1', .* 't20': check"):
        tables.find_table(scan_of({}), catalogs, "usér", None)


def test_two_tables_cannot_get_one_name():
    found = [footprint(USER, PLAIN), footprint(USER._replace(name="old"), PLAIN)]
    with pytest.raises(pytikv.InvalidArgument, match="would have the same keys"):
        tables.plan_moves(found, {"user": "user", "old": "user"}, [ALL])


def test_replacing_a_table_deletes_its_newer_indexes_and_nothing_of_its_neighbours():
    saved, live, other = footprint(TEXT, PLAIN), footprint(TEXT, INDEXED), footprint(TEXT._replace(name="b"), PLAIN)
    target = TargetFacts("", "", tables=[live], text_tables=[live, other])
    for replace in (False, True):
        clears = tables.table_clears([tables.Move(saved, saved)], target, replace=replace)
        keys = [TEXT.description_key, row(TEXT), TEXT.index_head("age") + b"1"]
        assert [any_overlap([point(key)], clears) for key in keys] == [True, replace, replace]
        assert not any_overlap(data_spans(other), clears)


# --- sequences --------------------------------------------------------------------------------------------------------


@dataclasses.dataclass
class Bill:
    id: int | None = None


BILLS = [TableLocation(name, b"firm/", is_text=False) for name in "abc"]
FIRM = Span("txn", b"firm/", b"firm0")
SEQUENCE = sequence_key("bills", b"")


def test_a_sequence_is_missed_only_if_it_may_exist_outside_the_range():
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        ids = Sequence("bills")
        for place in BILLS:
            db.run(Table(place.name, Bill, key="id", ids=ids, prefix=place.prefix).insert, Bill())
        pairs = dict(db.snapshot().scan())
    unused = {key: value for key, value in pairs.items() if key != SEQUENCE}

    def missed(scan, taken=(FIRM,), held=(ALL,), count=1):
        return "".join(lost_sequences(scan, [place.catalog_key for place in BILLS[:count]], taken, held))

    for count, more in ((1, ""), (2, " and 1 more"), (3, " and 2 more")):
        assert f"'a' with the prefix b'firm/'{more} without the sequence 'bills'" in missed(scan_of(pairs), count=count)
    assert missed(scan_of(unused), held=[FIRM])
    assert missed(scan_of(unused, SEQUENCE))
    assert not missed(scan_of(unused))
    assert not missed(scan_of(pairs), taken=[FIRM, point(SEQUENCE)])
    assert not missed(scan_of(pairs), taken=[point(b"other")])
    assert not missed(scan_of(pairs | {sequence_key("bills", b"firm/"): b""}))
    assert not missed(scan_of(pairs, BILLS[0].description_key))
