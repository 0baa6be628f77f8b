"""Reading a folder: the order of files, mistakes in them, the digests of steps, and the stages of a step."""

import pytest

from pytikv.model import SchemaError
from pytikv.model.migrations import AddCheck, AlterField, c
from pytikv.model.migrations.files import load
from pytikv.model.schema.definition.stored_form import decode, encode
from pytikv.model.schema.definition.text import type_text
from pytikv.model.storage.location import TableLocation

pytestmark = pytest.mark.python_version

FIRST = """
fields = [Field("id", int), Field("n", int | None), Field("home", Record("Home", Field("city", str)))]
before = [CreateTable("t", fields, key="id", index=["n"], checks={"n": c.n > 0})]
"""
SECOND = """
RATE = 100

def scaled(n):
    return n * RATE

def convert(row):
    return {"n": scaled(row["n"]), "s": f"{row['n']:>{RATE}}"}

before = [AddField("t", "s", str | None, missing=None), AddIndex("t", c.s.lower(), where=(c.n > 1) & (c.id > 1))]
after = [Backfill("t", convert), Run(lambda db: 1, "t"), Run(lambda db: 2, "t")]
"""
REFORMATTED = '''
def convert(row: dict) -> dict:
    """A docstring."""
    return {
        'n': (scaled(row['n'])),  # a comment
        's': f'{row["n"]:>{RATE}}',
    }

def scaled(n): return n*RATE

RATE: int = 1_00
UNUSED = 1
before = (AddField("t", "s", Optional[str]), AddIndex("t", c.s.lower(), where=(c.id > 1) & (c.n > 1)))
after = [
    Backfill("t", function=convert),
    Run(lambda db: 1, tables=["t"]),
    Run(lambda db: 2, tables=["t"]),
]
'''


@pytest.fixture(autouse=True)
def first(folder):
    folder.write("0001", None, FIRST)


def digests(folder, text):
    folder.write("0002", "0001", text)
    return [step.digest for step in load(folder.path)[-1].steps]


def test_reformatting_is_no_edit(folder):
    assert digests(folder, SECOND) == digests(folder, REFORMATTED)


@pytest.mark.parametrize(
    ("old", "new", "step"),
    [
        ("missing=None", "missing=''", 0),
        ("> 1", "> 2", 1),
        ("100", "10", 2),
        ("n * ", "n + ", 2),
        ("db: 2", "db: 3", 4),
    ],
)
def test_an_edit_changes_the_digest_of_its_step_only(folder, old, new, step):
    pairs = zip(digests(folder, SECOND), digests(folder, SECOND.replace(old, new)), strict=True)
    assert [at for at, (one, other) in enumerate(pairs) if one != other] == [step]


def test_digests_stay_the_same_in_all_versions_of_pytikv_and_python(folder):
    recorded = "e136614a5cece2dc 6c414f9ba52d2581 728fd8d44ee5499d f891f9e7f652bc8a abe1b24df3d9efc4 4dbf2cc641883047"
    assert " ".join([load(folder.path)[0].before[0].digest, *digests(folder, SECOND)]) == recorded


def test_a_stored_schema_of_format_1_opens(folder):
    stored = b"""{"format": 1, "key": ["id"], "codec": "json", "fields": {"type": "object", "properties": {
        "id": {"type": "integer"}, "n": {"anyOf": [{"type": "integer"}, {"type": "null"}], "default": null},
        "home": {"type": "object", "$id": "Home", "properties": {"city": {"type": "string"}}, "required": ["city"]}},
        "required": ["home", "id"]}, "indexes": {"n": {"fields": ["n"]}},
        "checks": {"n": {"format": 1, "condition": [">", "n", 0]}}}"""
    place = TableLocation("t", b"", False)
    assert decode(stored, place) == folder.finished["t"]
    assert encode(folder.finished["t"]) == b"".join(stored.split())
    with pytest.raises(SchemaError, match="upgrade pytikv"):
        decode(b'{"format": 2}', place)
    with pytest.raises(SchemaError, match="damaged"):
        decode(stored[:50], place)


def test_parents_decide_the_order_and_two_children_are_refused(folder):
    folder.write("0002_a", "0001", "before = []")
    folder.write("0002_b", "0001", "before = []")
    with pytest.raises(SchemaError, match="0002_a and 0002_b both have the parent 0001"):
        load(folder.path)
    folder.write("0002_a", "0002_b", "before = []")
    assert [one.name for one in load(folder.path)] == ["0001", "0002_b", "0002_a"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("parent = '0009'; after = []", "not in its folder"),
        ("parent = '0002'; after = []", "cycle"),
        ("steps = []", "must list its steps"),
        ("after = [print]", "must be a list of steps"),
        ("after = [", "SyntaxError"),
        ("after = [AddField('t', 'x', int)]", r"0002.py, line 4: the new field 'x' needs missing="),
        ("after = [AddField('t', 'x', 'int', missing=0)]", "not a supported field type"),
        ("after = [AddField('t', 'x', list, missing=list)]", "must be a constant"),
        ("after = [AddField('t', 'n', int | None)]", "0002 cannot add the field t.n: .* is taken"),
        ("after = [AddField('u', 'x', int | None)]", "no table 'u'"),
        ("after = [AlterField('t', 'home.zip', str)]", "Home has no field 'zip'"),
        ("after = [AlterField('t', 'n', float)]", "three releases"),
        ("after = [AlterField('t', 'home', Record('Home', Field('x', int)))]", "change its fields by steps"),
        ("after = [DropField('t', 'n')]", "the index 'n' needs the field 'n'"),
        ("after = [DropField('t', 'home.city')]", "give fill="),
        ("after = [AddIndex('t', 'home')]", "cannot contain 'home'"),
        ("after = [AddCheck('t', 'x', c.home['zip'] != '')]", "needs the field 'home.zip'"),
        ("after = [DropIndex('t', 'x')]", "no index 'x'"),
        ("after = [AlterTable('t', shards=2)]", "cannot set 'shards'"),
        ("after = [AlterTable('t', updated='n')]", "the type datetime"),
        ("after = [Cancel('0001', 'convert')]", "no earlier migration"),
    ],
)
def test_a_mistake_in_a_file_is_named(folder, text, message):
    folder.write("0002", "0001", text)
    with pytest.raises(SchemaError, match=message):
        load(folder.path)


@pytest.mark.parametrize(
    ("earlier", "later", "cancels"),
    [
        ("AlterField('t', 'n', int)", "AlterField('t', 'n', int | None)", True),
        ("AlterField('t', 'home.city', str | None)", "AlterField('t', 'home.city', str | int | None)", False),
        ("AddCheck('t', 'x', c.n > 1)", "DropCheck('t', 'x')", True),
        ("AddCheck('t', 'x', c.n > 1)", "DropCheck('t', 'n')", False),
        ("RenameField('t', 'n', 'm')", "RenameField('t', 'm', 'n')", True),
        ("Backfill('t', lambda row: {})", "Cancel('0002', '<lambda>')", True),
    ],
)
def test_a_later_file_cancels_only_what_it_undoes(folder, earlier, later, cancels):
    folder.write("0002", "0001", f"after = [{earlier}]")
    folder.write("0003", "0002", f"after = [{later}]")
    _, second, third = load(folder.path)
    assert third.after[0].cancels(second.after[-1]) == cancels


@pytest.mark.parametrize("step", [AlterField("t", "n", int), AddCheck("t", "n", c.n > 5), AddCheck("t", "m", c.n < 5)])
def test_the_stages_of_a_step_can_be_repeated(folder, step):
    schema = folder.finished["t"]
    enforced = step.enforce(step.announce(schema))
    assert enforced != step.announce(schema)
    assert step.enforce(step.announce(enforced)) == enforced
    assert step.announce(schema).without_announcements() == schema
    assert step.apply(enforced) == step.apply(schema)


def test_rows_keep_the_wider_type_while_they_are_checked(folder):
    field = AlterField("t", "n", int).enforce(folder.finished["t"]).fields["n"]
    assert (type_text(field.type), type_text(field.written_type), field.missing) == ("int | None", "int", (None,))
