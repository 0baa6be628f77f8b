"""Two files share a deployment unless the later one needs the `finish` of the earlier one."""

import pytest

from pytikv.model import SchemaError
from pytikv.model.migrations.files import load, replay
from tests.model.migrations.runner.shop import rows, stored_schema

TABLES = """
CreateTable("shelf", [Field("id", int)], key="id"),
CreateTable("card", [Field("id", int)], key="id"),
CreateTable(
    "book",
    [
        Field("id", int),
        Field("code", str),
        Field("title", str),
        Field("note", str | None),
        Field("shelf", int | None),
        Field("state", Literal["a", "b"]),
        Field("extra", Any),
        Field("count", int),
        Field("size", Record("Size", Field("wide", int), Field("high", int), Field("deep", int | None))),
    ],
    key="id", unique=["code", "note"], index=["shelf"], checks={"titled": c.title != ""},
    refs=[Reference("shelf", "shelf", on_delete="cascade")],
)
"""
CODE = "from datetime import date, datetime\nfrom typing import Any, Literal\ndef look(given): pass"
WIDEN, CHECK = 'AlterField("book", "state", Literal["a", "b", "c"])', 'AddCheck("book", "no_b", c.state != "b")'
DROP, RENAME = 'DropField("book", "size.high", fill=0)', 'RenameField("book", "size.high", "tall")'
REFER = 'AddReference("book", "shelf", "shelf")'
EXPIRY = 'AddField("shelf", "end", datetime | None), AddIndex("shelf", "end"), AlterTable("shelf", expires="end")'

INDEPENDENT = [
    (("", DROP), ('AddField("book", "size.thick", int | None), AddIndex("book", c.size["wide"], name="wide")', "")),
    ((RENAME, ""), ('RenameField("book", "size.wide", "broad")', 'DropField("book", "size.deep")')),
    (("", 'DropIndex("book", "note")'), ("", 'DropField("book", "note")')),
    (("", WIDEN), ("", 'AlterField("book", "state", Literal["a", "b", "c", "d"])')),
    (("", WIDEN), ("", 'AlterField("book", "state", Literal["a", "b"])')),
    (("", WIDEN), ('AddIndex("book", "state")', CHECK)),
    (("", CHECK), ('AddIndex("book", "state")', WIDEN)),
    (("", REFER), ('AddIndex("book", "shelf", "code")', "")),
    (("", 'DropCheck("book", "titled")'), ("", 'DropField("book", "title", fill="")')),
    (("", f"{WIDEN}, {CHECK}"), ('RenameField("book", "state", "phase")', "")),
    (("", REFER), ('RenameField("book", "shelf", "place")', "")),
    (("", 'DropReference("book", "shelf")'), ('RenameField("book", "shelf", "place")', "")),
    (("", 'AlterTable("book", revision="count")'), ('RenameField("book", "count", "revision")', "")),
    (("", DROP), ('RenameField("book", "size", "form")', "")),
    ((RENAME, ""), ('RenameField("book", "size", "form")', "")),
    (("", WIDEN), ('Backfill("book", look)', "")),
    (("", 'Backfill("book", look)'), ('AddField("shelf", "note", str | None)', 'DropTable("card")')),
    (("", 'Backfill("book", look)'), ("", f'{CHECK}, Backfill("book", look)')),
]
DEPENDENT = [
    (("", 'DropIndex("book", "code")'), ("", 'DropField("book", "code", fill="")')),
    (("", 'DropIndex("book", "code")'), ('RenameField("book", "code", "id2")', 'DropField("book", "id2", fill="")')),
    (("", 'DropIndex("book", "code")'), ('AddIndex("book", "code")', "")),
    (("", 'DropReference("book", "shelf")'), (EXPIRY, "")),
    (("", 'DropReference("book", "shelf")'), ('Run(look, "book")', "")),
    (("", 'AlterField("book", "extra", date)'), ('AddIndex("book", "extra")', "")),
    (("", 'AlterField("book", "state", Literal["a", "b"] | None)'), ("", 'DropField("book", "state")')),
    (("", WIDEN), ("", 'AlterField("book", "state", Literal["c"])')),
    (("", DROP), ('RenameField("book", "size.wide", "high")', "")),
    (("", DROP), ('RenameField("book", "size", "form"), AddField("book", "form.high", int | None)', "")),
    ((RENAME, ""), ('AddField("book", "size.high", int | None)', "")),
    (("", 'Backfill("book", look)'), ("", 'DropField("book", "size.deep")')),
    (("", 'Run(look, ["book", "card"])'), ("", 'DropTable("card")')),
]


@pytest.fixture
def library(folder, db):
    folder.write(1, TABLES, code=CODE).apply(db)
    return folder


@pytest.mark.parametrize(("first", "second"), INDEPENDENT)
def test_independent_steps_share_a_deployment(library, db, first, second):
    library.write(2, *first, CODE).write(3, *second, CODE).deploy(db)
    assert (library.states(db), rows(db, "book")) == (["finished"] * 3, [])
    assert stored_schema(db, "book") == replay(load(library.folder))["book"]


@pytest.mark.parametrize(("first", "second"), DEPENDENT)
def test_a_step_waits_for_the_finish_that_it_needs(library, db, first, second):
    with pytest.raises(SchemaError, match="First deploy the release with 0002_step"):
        library.write(2, *first, CODE).write(3, *second, CODE).apply(db)
    library.release(2).deploy(db)
    library.deploy(db)
    assert library.states(db) == ["finished"] * 3


def test_a_parent_cannot_expire_before_the_same_file_drops_its_reference(library, db):
    with pytest.raises(SchemaError, match="rows that expire"):
        library.write(2, EXPIRY, 'DropReference("book", "shelf")', CODE).apply(db)


@pytest.mark.parametrize(
    "child",
    [
        'AddField("book", "loan", int | None), AddIndex("book", "loan"), AddReference("book", "loan", "loan")',
        'CreateTable("fee", [Field("id", int)], key="id", refs=[Reference("id", "loan")])',
    ],
)
def test_a_reference_waits_until_its_parent_no_longer_expires(library, db, child):
    loans = 'CreateTable("loan", [Field("id", int), Field("end", datetime)], key="id", index=["end"], expires="end")'
    library.write(2, loans, "", CODE).deploy(db)
    with pytest.raises(SchemaError, match="First deploy the release with 0003_step"):
        library.write(3, "", 'AlterTable("loan", expires=None)').write(4, child).apply(db)


@pytest.mark.parametrize(
    ("rule", "field"),
    [
        (CHECK, "state"),
        ('DropReference("book", "shelf")', "shelf"),
        ('AddIndex("book", c.size["high"], name="high")', "size.high"),
    ],
)
def test_an_unfinished_rule_of_a_deployed_release_follows_the_rename_of_its_field(library, db, rule, field):
    library.write(2, "", rule, CODE).apply(db)
    library.write(3, 'RenameField("book", "size.wide", "broad")').apply(db)
    library.write(4, f'RenameField("book", "{field}", "other")').apply(db)
    library.finish(db)
    assert library.states(db) == ["finished"] * 4
    assert stored_schema(db, "book") == replay(load(library.folder))["book"]


def test_a_rename_passes_a_rule_that_no_deployed_release_has_under_the_old_name(library, db):
    library.write(2, "", CHECK, CODE).write(3, 'AddIndex("book", "count"), RenameField("book", "state", "phase")')
    library.apply(db)
    library.write(4, 'RenameField("book", "count", "total")').deploy(db)
    assert library.states(db) == ["finished"] * 4
