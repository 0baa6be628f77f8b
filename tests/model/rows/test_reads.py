"""A read of some fields asks only for the values that hold them."""

from pytikv.model.storage.dispatch import in_client
from tests.support.direct_writes import write_pairs
from tests.support.table_parts import encoded_row, inner_table, layout_of
from tests.support.user_releases import CENTS, NAME, filled, release

GROUPS = {"large": ["name"], "money": ["cents"]}


def read(db, table, *fields):
    """Return some fields of the row 0, and for each request the positions of the values that it asked for."""
    encoded, asked = layout_of(table).encoded(0), []

    async def run(core):
        snapshot = await core.snapshot()

        async def noting(keys):
            asked.append(list(map(inner_table(table).stored.places(encoded).index, keys)))
            return await snapshot.batch_get(keys)

        return await inner_table(table).load_fields(snapshot, noting, [encoded], fields)

    return *in_client(db, run), asked


def test_the_main_value_is_read_only_for_its_fields_or_its_version(db):
    table = filled(db, release(NAME, CENTS, groups=GROUPS), 1, name="Ann", cents=7)
    assert read(db, table, "id") == ({"id": 0}, [[0]])
    assert read(db, table, "name") == ({"name": "Ann"}, [[1]])
    assert read(db, table, "cents", "id") == ({"cents": 7, "id": 0}, [[0, 2]])
    assert read(db, release(NAME, CENTS, groups=GROUPS, upgrade={0: dict}), "name") == ({"name": "Ann"}, [[0, 1]])


def test_all_values_are_read_if_a_field_may_be_elsewhere(db):
    table = release(NAME, CENTS, groups=GROUPS)
    assert (read(db, table, "id"), read(db, table, "name")) == ((None, [[0]]), (None, [[1], [0, 1, 2]]))
    filled(db, release(NAME), 1, name="Ann")
    assert read(db, table, "name", "cents") == ({"name": "Ann", "cents": 0}, [[1, 2], [0, 1, 2]])


def test_a_field_that_has_left_a_group_is_still_found_there(db):
    filled(db, release(NAME, CENTS, groups={"large": ["name", "cents"]}), 1, cents=7)
    assert read(db, release(NAME, CENTS, groups={"large": ["name"]}), "cents") == ({"cents": 7}, [[0], [0, 1]])


def test_a_group_without_its_main_value_is_no_row(db):
    table = filled(db, release(NAME, CENTS, groups=GROUPS), 1)
    write_pairs(db, {encoded_row(table, table.cls(0)).row_key: None})
    assert table.get(db, 0) is None
