"""A stand-in has those parts of a stored value that fit their types."""

import dataclasses

import pytest

from pytikv.model.records.partial_records import convert_partially


@dataclasses.dataclass
class Home:
    city: str
    zip: int = 0
    floor: int = 3


UNFIT = {"city": "Oslo", "zip": "none"}


def test_a_record_keeps_its_other_fields_and_defaults_in_any_container():
    for home in [
        convert_partially(UNFIT, Home | None),
        convert_partially([UNFIT], list[Home])[0],
        convert_partially([UNFIT], tuple[Home, ...])[0],
        convert_partially({"own": UNFIT}, dict[str, Home])["own"],
    ]:
        assert (home.city, home.floor) == ("Oslo", 3)
        assert not hasattr(home, "zip")


def test_a_value_of_another_shape_has_no_stand_in():
    for stored, hint in [
        ([], Home),
        ({}, list[Home]),
        ({}, tuple[Home, ...]),
        ([UNFIT], tuple[Home, int]),
        ([], dict[str, Home]),
        ({}, int),
    ]:
        with pytest.raises(ValueError, match="does not fit"):
            convert_partially(stored, hint)
