"""A put tells the fields of other releases from the extra fields of its own class."""

import dataclasses

import pydantic
import pytest

from pytikv.model import Table, apply
from pytikv.model.batch import batch


class Old(pydantic.BaseModel, extra="allow"):
    id: int
    name: str = ""


class New(Old):
    lang: str = "en"


@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("is_applied", [False, True])
@pytest.mark.parametrize("options", [{}, {"index": ["name"]}, {"groups": {"more": ["name"]}}])
def test_a_put_keeps_the_field_of_another_release_and_replaces_extra_fields(new_place, is_applied, options):
    old, new = (Table("open_user", cls, key="id", **options) for cls in (Old, New))
    place = new_place()
    with place.connect() as db:
        old.put(db, Old(id=1, name="a", note="x"))
        new.update(db, 1, lang="no")
        if is_applied:
            apply(db, [new])

        old.put(db, Old(id=1, name="b", color="red"))
        assert new.get(db, 1) == New(id=1, name="b", lang="no", color="red")
        with batch(db) as rows:
            rows.put(old, Old(id=1, name="c"))
        assert new.get(db, 1) == New(id=1, name="c", lang="no")

        old.put(db, Old(id=1, lang="de"))
        assert new.get(db, 1).lang == "de"
        old.put(db.with_options(strict=False), Old(id=1))
        assert new.get(db, 1).lang == "de"


def test_a_put_keeps_the_field_of_another_release_in_a_nested_record(new_place):
    @dataclasses.dataclass
    class OldTeam:
        id: int
        users: list[Old]

    @dataclasses.dataclass
    class NewTeam:
        id: int
        users: list[New]

    old, new = (Table("open_team", cls, key="id") for cls in (OldTeam, NewTeam))
    with new_place().connect() as db:
        old.put(db, OldTeam(1, []))
        for is_applied in (False, True):
            new.put(db, NewTeam(1, [New(id=7, lang="no", note="x")]))
            if is_applied:
                apply(db, [new])
            old.put(db, OldTeam(1, [Old(id=8), Old(id=7, name="b")]))
            assert new.get(db, 1).users == [New(id=8), New(id=7, name="b", lang="no")]
