"""Names stay names in the files that `make` writes."""

import pydantic
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from pytikv.model import Index, SchemaError, columns
from pytikv.model.migrations import make as make_module
from tests.model.migrations.make.folders import Folder, table

PIECES = ["from", " ", "-", "\N{MICRO SIGN}", "g", "'", '"', "\\", "\n", "\0", "#", "(", "1", " if 1/0 else "]
NAMES = st.lists(st.sampled_from(PIECES), min_size=1, max_size=3).map("".join).filter(lambda name: name[0] != "-")


def with_rules(name, **more):
    cls = pydantic.create_model("Row", id=(int, ...), **{name: (str, ...)}, **more)
    column = columns(cls)[name]
    index = Index(column.lower(), where=column != "", name="lower")
    return table(cls, index=[index], checks={"odd": (column != "x") | (column.length() > columns(cls).id)})


@pytest.mark.long
@settings(max_examples=12)
@given(name=NAMES)
@example(name="from")
@example(name="unit price")
@example(name="\N{MICRO SIGN}g")
@example(name="id if 1/0 else id")
def test_a_file_gives_the_rules_of_a_field_with_any_name(tmp_path_factory, name):
    folder = Folder(tmp_path_factory.mktemp("names"))
    folder.make(with_rules(name))
    assert folder.finished["made"].checks["odd"].fields == {name, "id"}
    folder.make(with_rules("plain"), renames={f"made.{name}": "plain"})


def test_a_keyword_is_written_in_brackets(folder):
    folder.make(with_rules("from"))
    assert 'c["from"].lower()' in folder.text


def test_an_index_that_would_be_stored_as_a_descending_one_is_refused(folder):
    with pytest.raises(SchemaError, match="a name without the '-'"):
        folder.make(with_rules("-x"))


def test_a_file_that_could_not_be_loaded_is_not_saved(folder, monkeypatch):
    monkeypatch.setattr(make_module, "file_text", lambda *_: "parent = None\nbefore = [c.from]\n")
    with pytest.raises(SchemaError, match=r"no migration was written.*SyntaxError"):
        folder.make(table({}))
    assert not folder.path.exists()
