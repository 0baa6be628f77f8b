"""What the function of `where=` sees, and what it may return."""

import dataclasses

import pytest

from pytikv.errors import WrongType
from pytikv.model import Index, RowError, Table
from tests.support.table_parts import encoded_row
from tests.support.unstored_tables import put_unstored

every_grouping = pytest.mark.parametrize("groups", [None, {"photo": ["photo"]}], ids=["plain", "grouped"])


@dataclasses.dataclass
class Student:
    id: int
    email: str
    has_left: bool = False
    photo: bytes = b""

    @property
    def is_live(self):
        return not self.has_left

    @property
    def has_photo(self):
        return bool(self.photo)

    def may_log_in(self):
        return self.is_live


@every_grouping
@pytest.mark.parametrize("where", [lambda one: one.is_live, lambda one: one.may_log_in()], ids=["property", "method"])
def test_the_partial_index_of_an_earlier_release_may_use_the_code_of_the_class(db, groups, where):
    table = Table("student", Student, key="id", unique=[Index("email", where=where)], groups=groups)
    put_unstored(db, table, Student(1, "a"), Student(2, "a", has_left=True))
    assert table.select().using("email").all(db) == [Student(1, "a")]
    assert table.check(db).is_sound


def test_a_partial_index_sees_no_group_through_a_property():
    index = Index("email", where=lambda one: one.has_photo)
    table = Table("pictured", Student, key="id", index=[index], groups={"photo": ["photo"]})
    with pytest.raises(RowError, match="cannot read the fields in groups"):
        encoded_row(table, Student(1, "a"))


@every_grouping
@pytest.mark.parametrize("where", [lambda one: one.may_log_in, lambda one: one.email.isupper], ids=["own", "built-in"])
def test_a_method_that_was_not_called_is_no_verdict(db, groups, where):
    table = Table("whole", Student, key="id", groups=groups)
    table.put(db, Student(1, "a", has_left=True))
    query = table.select(where).allow_scan()
    for call in (query.count, query.delete_in_steps):
        with pytest.raises(WrongType, match="call it"):
            call(db)
    assert table.select().count(db) == 1

    partial = Table("partial", Student, key="id", index=[Index("email", where=where)], groups=groups)
    with pytest.raises(RowError, match="call it"):
        encoded_row(partial, Student(1, "a"))
