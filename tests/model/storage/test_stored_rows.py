"""What can be told of a stored row that is old, lacks its groups or does not fit its class."""

import dataclasses

from pytikv.model import Table
from tests.support.table_parts import inner_table


@dataclasses.dataclass
class Row:
    id: int
    age: int
    city: str = "Oslo"
    note: str = ""

    @property
    def size(self) -> int:
        return len(self.note)


def rows_of(**options):
    return inner_table(Table("row", Row, key="id", index=["age", "city", "size"], **options))


def row_with(rows, *bodies, version=0):
    values = [rows.codec.framed(body, version) for body in bodies]
    return rows.stored.at(rows.layout.row_key(rows.layout.encoded(1)), values[0])._replace(values=values)


def test_entries_are_computed_as_far_as_the_values_allow():
    rows = rows_of(groups={"text": ["note"]})
    main, group = b'{"id":1,"age":5}', b'{"note":"ab"}'
    for bodies, options, expected in [
        ([main, group], {}, ([5, "Oslo", 2], [], False)),
        ([main], {"is_whole": True}, ([5, "Oslo", 0], [], False)),
        ([main], {"names": ["age"]}, ([5], [], False)),
        ([main], {}, ([5, "Oslo"], ["size"], True)),
        ([b'{"id":1}', group], {}, (["Oslo", 2], ["age"], True)),
        ([b'{"id":1,"age":"x"}'], {"names": ["age"]}, (["x"], [], True)),
        ([b"{"], {}, ([], ["age", "city", "size"], True)),
    ]:
        held = rows.stored.entries_of(rows.layout, row_with(rows, *bodies), **options)
        assert ([entry.values[0] for entry in held.entries], list(held.unknown), held.is_guess) == expected, bodies


def test_a_page_has_its_records_only_if_they_are_whole_and_need_no_upgrade():
    for number, (options, record) in enumerate(
        [
            ({}, Row(1, 5)),
            ({"upgrade": {0: dict}}, Row(1, 5)),
            ({"upgrade": {1: dict}}, None),
            ({"groups": {"text": ["note"]}}, None),
        ]
    ):
        rows = rows_of(version=2, prefix=bytes([number]), **options)
        row = row_with(rows, b'{"id":1,"age":5}', version=1)
        (found,) = rows.stored.all_at({row.row_key: row.values[0]})
        assert (found.key, found.record, rows.stored.record_of(found)) == ((1,), record, Row(1, 5))
        assert rows.stored.all_at({}) == []


def test_untyped_fields_have_their_present_names():
    rows = rows_of(renamed={"town": "city"})
    assert rows.stored.untyped(row_with(rows, b'{"town":1,"city":2}', b'{"x":3}').values) == {"city": 1, "x": 3}
