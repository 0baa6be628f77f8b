"""Changed code is judged by what it does: a client refuses only the rows that would come back changed."""

import asyncio
import datetime
import decimal
import json
import subprocess
import sys
from dataclasses import dataclass, field
from typing import Annotated, Literal, NamedTuple

import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

import pytikv
from pytikv.model import RowError, SchemaError, accept, apply, plan
from pytikv.model.inferred.description import fingerprints, releases
from pytikv.model.inferred.rows.stored_values import StoredValues
from tests.model.description.sources import load
from tests.model.inferred.changed_tables import assert_refused, db, restart, running, table
from tests.support.releases import environment_of
from tests.support.table_parts import codec_of, row_key_of
from tests.support.waivers import ignores_waivers

__all__ = ["db"]

SOURCE = """\
import dataclasses, os
from pytikv.model import Index, Table
{helpers}
@dataclasses.dataclass
class Row({base}):
    id: int
    name: str = ""
    age: int = 0
    {field}
    def __post_init__(self):
        {body}
t = Table("t", Row, key="id", {options})
"""
STRIP = "self.name = self.name.strip()"
SPLIT = "name = self.name; self.name = name.strip()"
LOWER = "self.name = self.name.lower()"
CHANGED = r"the row 1 has 'Ann' in name, which is read as 'ann'.*pytikv table accept t --tables"


def source_of(body, *, helpers="", base="", field="", options=""):
    return SOURCE.format(body=body, helpers=helpers, base=base, field=field, options=options)


@pytest.fixture
def release(tmp_path, monkeypatch):
    return lambda body, **parts: load(source_of(body, **parts), tmp_path, monkeypatch).t


@pytest.fixture
def compared(monkeypatch):
    """The records that were compared with their rows."""
    seen, changes = [], StoredValues.changes
    monkeypatch.setattr(StoredValues, "changes", lambda *given: seen.append(given[2]) or changes(*given))
    return seen


def filled(db, one):
    one.put_many(db, [one.cls(1, "Ann"), one.cls(2, "bob")])
    return one


def decisions(db, one, **options):
    return [(step.action, step.subject) for step in plan(db, [one], **options) if step.action in ("unsafe", "note")]


def watched(db, one, key):
    with one.watch(db) as changes:
        one.delete(db, key)
        return next(changes).old_record


CALLS = {
    "get": lambda db, one, key: one.get(db, key),
    "get_many": lambda db, one, key: one.get_many(db, [key]),
    "fields": lambda db, one, key: one.get(db, key, fields=["name"]),
    "for_update": lambda db, one, key: db.run(lambda txn: one.get_for_update(txn, key)),
    "select": lambda db, one, key: one.select(one.c.id >= key, one.c.id < key + 1).all(db),
    "filter": lambda db, one, key: one.select(one.c.id == key, one.c.name == "Ann").count(db),
    "values": lambda db, one, key: one.select(id=key).values("name").all(db),
    "update": lambda db, one, key: one.update(db, key, age=1),
    "formula": lambda db, one, key: one.update(db, key, name=one.c.name + "x"),
    "backfill": lambda db, one, key: one.select(id=key).backfill(db, lambda row: {"age": 1}),
    "returning": lambda db, one, key: one.select(id=key).returning().delete(db),
    "watch": watched,
}
OPTIONS = ["", "groups={'more': ['age']}", "codec='msgpack', index=['age']"]


@pytest.mark.long(after=2)
@pytest.mark.parametrize(("call", "options"), [*((call, "") for call in CALLS), *(("get", one) for one in OPTIONS[1:])])
def test_each_call_refuses_just_the_rows_that_come_back_changed_until_the_review(db, release, call, options):
    old, new = filled(db, release(STRIP, options=options)), release(LOWER, options=options)
    CALLS[call](db, new, 2)
    with pytest.raises(RowError, match=CHANGED) as caught:
        CALLS[call](db, new, 1)
    assert (caught.value.key, caught.value.field) == (1, "name")
    assert call == "watch" or old.get(db, 1) == old.cls(1, "Ann")

    filled(db, old)
    with pytest.raises(RowError, match=CHANGED):
        new.get(db.with_options(strict=False), 1)
    accept(db, [new], ["t"])
    CALLS[call](db, new, 1)


@pytest.mark.long(after=1)
@pytest.mark.parametrize("options", OPTIONS)
def test_a_harmless_edit_is_a_note_and_stops_nothing(db, release, options):
    filled(db, release(STRIP, options=options))
    new = release(SPLIT, options=options)
    assert decisions(db, new) == [("note", "t")]
    assert new.update(db, 1, age=3) == new.select().all(db)[0] == new.cls(1, "Ann", 3)
    apply(db, [new])
    assert plan(db, [new]) == []


def test_a_changed_row_can_be_corrected_replaced_and_deleted(db, release):
    old, new = release(STRIP), release(LOWER)
    old.put_many(db, [old.cls(key, "Ann") for key in range(3)])
    new.update(db, 0, name="eve")
    new.put(db, new.cls(1, "eve"))
    new.delete(db, 2)
    assert [row.name for row in new.select().all(db)] == ["eve", "eve"]


def test_no_upkeep_stores_a_changed_value(db, release):
    old, new = filled(db, release(STRIP)), release(LOWER, options="version=1")
    with pytest.raises(RowError, match=CHANGED):
        new.migrate(db)
    assert [one.kind for one in new.check(db, repair=True).problems] == ["unreadable"]
    assert old.get(db, 1).name == "Ann"


@ignores_waivers
@pytest.mark.long
def test_plan_shows_the_changed_rows_of_its_sample_and_apply_tries_all(db, release):
    old, new = release(STRIP), release(LOWER)
    old.put_many(db, [old.cls(key, "Ann" if key == 5 else "bob") for key in range(10)])
    assert decisions(db, new, sample=2) == [("note", "t")]
    step = plan(db, [new])[0]
    assert (step.action, step.is_refused) == ("unsafe", True)
    assert "1 of 10 rows read come back changed, for example: the row 5 has 'Ann' in name" in step.reason
    with pytest.raises(SchemaError, match="the row 5 has 'Ann'"):
        apply(db, [new], sample=2)

    # Neither its own writes, nor a restart, nor `apply` by another client stand for a review.
    new.put(db, new.cls(20))
    apply(db.with_options(strict=False), [new])
    restart(db)
    for later in (release(LOWER), release(LOWER, field="city: str = ''")):
        with pytest.raises(RowError, match="the row 5"):
            later.get(db, 5)
    accept(db, [new], ["t"])
    assert release(LOWER, field="town: str = ''").get(db, 5).name == "ann"


@pytest.mark.long(after=1)
@pytest.mark.parametrize("ending", ["accept", "apply"])
def test_only_code_in_doubt_costs_a_comparison(db, release, compared, ending):
    def comparisons(client, one):
        compared.clear()
        one.select().all(client)
        return len(compared)

    old, new = filled(db, release(STRIP)), release(SPLIT)
    assert [comparisons(db, one) for one in (old, release(STRIP, field="city: str = ''"), new)] == [0, 0, 2]
    if ending == "accept":
        accept(db, [release(SPLIT)], ["t"])
    else:
        apply(db, [release(SPLIT)])
    assert [comparisons(db, one) for one in (new, old)] == [0, 0]


@pytest.mark.long(on_tikv=True)
def test_a_program_on_a_server_learns_of_the_review_while_it_runs(clean_tikv_server, release):
    async def main():
        connect = pytikv.AsyncTransactionClient.connect
        url = clean_tikv_server.url
        async with await connect(url) as service, await connect(url) as operator:
            old, new = release(STRIP), release(LOWER)
            await old.put(operator, old.cls(1, "Ann"))
            with pytest.raises(RowError, match=CHANGED):
                await new.get(service, 1)
            await accept(operator, [release(LOWER)], ["t"])
            assert (await new.get(service, 1)).name == "ann"

    asyncio.run(main())


CLEANER = "class Cleaner:\n    def clean(self, text): return text.strip()\n"
HELPERS = {
    "new object": ("self.name = Cleaner().clean(self.name)", CLEANER, ""),
    "global object": ("self.name = cleaner.clean(self.name)", CLEANER + "cleaner = Cleaner()", ""),
    "attribute": (
        "self.name = app.one.clean(self.name)",
        CLEANER + "class App: pass\napp = App()\napp.one = Cleaner()",
        "",
    ),
    "class attribute": ("self.name = self.one.clean(self.name)", CLEANER + "class Base: one = Cleaner()", "Base"),
    "callable": ("self.name = Cleaner()(self.name)", CLEANER.replace("def clean", "def __call__"), ""),
    "inherited": ("self.name = self.clean(self.name)", CLEANER, "Cleaner"),
    "overridden": (
        "self.name = self.clean(self.name)",
        CLEANER + "class Base(Cleaner):\n    def clean(self, text): return super().clean(text)",
        "Base",
    ),
    "getattr": ("self.name = getattr(self, 'cl' + 'ean')(self.name)", CLEANER, "Cleaner"),
    "list": ("for step in STEPS: self.name = step(self.name)", "def f(text): return text.strip()\nSTEPS = [f]", ""),
}


@pytest.mark.long
@pytest.mark.parametrize("way", HELPERS)
def test_a_changed_helper_is_noticed_however_it_is_reached(db, release, compared, way):
    body, helpers, base = HELPERS[way]
    filled(db, release(body, helpers=helpers, base=base))
    assert (release(body, helpers=helpers, base=base).get(db, 1).name, compared) == ("Ann", [])

    new = release(body, helpers=helpers.replace("strip", "lower"), base=base)
    assert decisions(db, new) == [("unsafe", "t")]
    with pytest.raises(RowError, match=CHANGED):
        new.get(db, 1)
    accept(db, [new], ["t"])
    assert new.get(db, 1).name == "ann"
    with pytest.raises(RowError, match="read as 'ANN'"):
        release(body, helpers=helpers.replace("strip", "upper"), base=base).get(db, 1)


def test_a_setting_counts_until_the_code_has_had_a_review(db, release, monkeypatch):
    def with_width(width):
        monkeypatch.setenv("WIDTH", width)
        return release("self.name = self.name[:WIDTH]", helpers="WIDTH = int(os.environ['WIDTH'])")

    filled(db, with_width("10"))
    assert with_width("20").get(db, 1).name == "Ann"
    with pytest.raises(RowError, match="read as 'An'"):
        with_width("2").get(db, 1)
    accept(db, [with_width("2")], ["t"])
    assert with_width("1").get(db, 1).name == "A"


def test_code_that_cannot_be_compared_counts_as_changed(db, release, monkeypatch):
    filled(db, release(STRIP))
    checksum = fingerprints.checksum
    monkeypatch.setattr(fingerprints, "checksum", lambda data: checksum(b"next" + data))
    monkeypatch.setattr(releases, "tools", lambda: {"python": "3.99"})
    with pytest.raises(RowError, match=CHANGED):
        release(LOWER).get(db, 1)
    assert release(STRIP).get(db, 1).name == "Ann"


@pytest.mark.long
def test_code_may_fill_a_new_field_but_not_change_the_default_of_an_old_one(db, release):
    filled(db, release("pass"))
    derived = release("self.slug = self.name.lower()", field="slug: str = ''")
    assert derived.get(db, 1).slug == "ann"

    apply(db, [release("pass", field="tier: str = 'free'")])
    with pytest.raises(RowError, match="has 'free' in tier, which is read as 'trial'"):
        release("self.tier = 'trial'", field="tier: str = 'free'").get(db, 1)


@pytest.mark.long
@pytest.mark.parametrize(
    "value", ["uuid.uuid4().hex", "str(next(numbers))", "datetime.date.today().isoformat()", "str(int(time.time()))"]
)
def test_code_must_not_fill_a_new_field_with_a_value_that_differs_between_reads(db, release, value):
    filled(db, release("pass"))
    helpers = "import datetime, itertools, time, uuid\nnumbers = itertools.count()"
    new = release(f"self.token = self.token or {value}", field="token: str = ''", helpers=helpers)
    assert new.put(db, new.cls(3)) == new.get(db, 3)
    with pytest.raises(RowError, match="the row 1 has '' in token"):
        new.get(db, 1)
    with pytest.raises(SchemaError, match="the row 1 has '' in token"):
        apply(db, [new])

    accept(db, [new], ["t"])
    apply(db, [new])
    new.migrate(db)
    assert new.get(db, 1).token == release("pass", field="token: str = ''").get(db, 1).token != ""


@pytest.mark.long
@pytest.mark.parametrize("options", [*OPTIONS, "updated='at'"])
def test_accepted_code_may_go_when_a_migration_has_stored_its_values(db, release, options):
    def with_hook(body, more=""):
        fields = f"at: datetime.datetime | None = None; {more}"
        return release(body, helpers="import datetime", field=fields, options=options)

    first, hooked, later = filled(db, with_hook("pass")), with_hook(LOWER), with_hook("assert self.id", "z: int = 0")
    written = first.get(db, 1).at
    accept(db, [hooked], ["t"])
    apply(db, [hooked])
    assert_refused(db, later, "t", "no longer has the accepted code for name")
    assert first.get(db, 1).name == "Ann"

    assert hooked.migrate(db).changed == 1
    assert (later.get(db, 1).name, later.get(db, 1).at) == ("ann", written)
    assert hooked.migrate(db).changed == 0


@pytest.mark.long
def test_a_migration_does_not_store_values_that_the_code_would_change_again(db):
    running(db, model(), n=1)
    accept(db, [doubling := model(lambda value: value * 2)], ["t.n"])
    apply(db, [doubling])
    assert doubling.migrate(db).changed == 0
    assert doubling.get(db, 1).n == 2
    assert_refused(db, table(pydantic.create_model("Row", id=int, n=(int, 0), z=(int, 0))), "t.n", "accepted code")
    assert table().get(db, 1).id == 1


@pytest.mark.long
def test_a_changed_factory_stops_only_the_rows_that_lack_its_field(db, release):
    def with_factory(call):
        return release("pass", field=f"pid: int = dataclasses.field(default_factory=lambda: os.{call}())")

    first, old, new = release("pass"), with_factory("getpid"), with_factory("getppid")
    first.put_many(db, [first.cls(key) for key in (2, 3)])
    accept(db, [old], ["t.pid"])
    old.put_many(db, [old.cls(key, pid=7) for key in (1, 3)])
    apply(db, [old])
    assert decisions(db, new, sample=2) == [("note", "t.pid")]
    assert new.get(db, 1).pid == 7
    with pytest.raises(RowError, match=r"the row 2 has no value in pid.*accept t\.pid"):
        new.get(db, 2)
    assert ("unsafe", "t.pid") in decisions(db, new)
    accept(db, [new], ["t.pid"])
    assert new.get(db, 2).pid


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("before", "after", "options"),
    [
        (STRIP, SPLIT, "unique=['name']"),
        (STRIP, "pass", "index=['name']"),
        ("pass", "for name in vars(self): pass", "index=['age']"),
        (STRIP, SPLIT, "index=[Index('age', where=lambda row: row.id > 0)]"),
    ],
)
def test_a_hook_that_may_compute_entries_needs_a_review(db, release, before, after, options):
    filled(db, release(before, options=options))
    assert_refused(db, release(after, options=options), "t", "__post_init__")


@pytest.mark.long
@pytest.mark.parametrize("own", [{}, {"seen": (int, 0), "a": (bytes, b""), "b": (bytes, b"")}])
def test_a_script_without_the_hook_is_refused_only_the_writes_that_could_change_entries(db, release, own):
    service = filled(db, release("self.name = str(self.age)", field="seen: int = 0", options="index=['name']"))
    assert table(**{"seen": (int, 0), **own}).update(db, 1, seen=1).seen == 1

    script = table(age=(int, 0), **own)
    for _ in range(2):
        assert script.get(db, 1).age == 0
        with pytest.raises(SchemaError, match=r"__post_init__.*accept t --tables"):
            script.update(db, 1, age=5)
        restart(db)
    with pytest.raises(SchemaError, match="__post_init__"):
        apply(db, [script])
    assert service.check(db).problems == []
    script.get(db, 1)
    accept(db, [script], ["t"])
    assert script.delete(db, 1)


def model(validator=None, serializer=None, **options):
    decorated = {}
    if validator:
        decorated["read"] = pydantic.field_validator("n", mode="before")(validator)
    if serializer:
        decorated["write"] = pydantic.field_serializer("n")(serializer)
    return table(pydantic.create_model("Row", id=int, n=(int, 0), __validators__=decorated), options=options)


@pytest.mark.long
def test_a_validator_and_a_serializer_that_change_together_need_a_review(db):
    def read(value):
        return int(value, 16) if isinstance(value, str) else value

    running(db, model(read, lambda value: f"{value:x}"), n=16)
    assert model(read, lambda value: f"{value:#x}").get(db, 1).n == 16
    assert_refused(db, model(lambda value: int(value), lambda value: f"{value:d}"), "t.n", "cannot judge")


# --- what counts as the stored value ----------------------------------------------------------------------------------


@dataclass
class Inner:
    a: int
    b: str = "x"


class Keys(TypedDict):
    a: int


class Pair(NamedTuple):
    a: int
    b: int = 2


class Sparse(msgspec.Struct, omit_defaults=True, rename="upper"):
    a: int = 1


SAME = [
    (float, 5),
    (set[str], ["b", "a", "c"]),
    (datetime.datetime, "2020-01-01T00:00:00.000+00:00"),
    (decimal.Decimal, 1.5),
    (list[Inner], [{"a": 1, "newer": True}]),
    (dict[int, Inner | None], {"1": {"a": 1}, "2": None}),
    (Keys, {"a": 1, "newer": True}),
    (Pair, [1]),
    (Sparse, {"A": 1}),
]
OTHER = [
    (str, "a", lambda value: "b"),
    (int | None, None, lambda value: 0),
    (list[int], [2, 1], sorted),
    (list[int], [1, 1], lambda value: value[:1]),
    (set[str], ["a", "b"], lambda value: value - {"a"}),
    (dict[str, int], {"a": 1, "b": 0}, lambda value: {"a": 1}),
    (dict, {"a": {"b": 1}}, lambda value: {"a": {}}),
    (datetime.datetime, "2020-01-01T00:00:00", lambda value: value.replace(tzinfo=datetime.UTC)),
    (decimal.Decimal, "1.25", lambda value: round(value, 1)),
    (list[Inner], [{"a": 1, "b": "y"}], lambda value: [Inner(1)]),
    (Inner, {"a": 1}, lambda value: Inner(1, "y")),
    (Sparse, {"A": 2}, lambda value: Sparse()),
]


def read_with(db, hint, stored, change):
    @dataclass
    class Old:
        id: int
        value: hint = field(default_factory=lambda: 1 / 0)

    @dataclass
    class New(Old):
        def __post_init__(self):
            self.value = change(self.value)

    old = table(Old)
    apply(db, [old])
    value = codec_of(old).head + json.dumps({"id": 1, "value": stored, "newer": 1}).encode()
    db.run(lambda txn: txn.put(row_key_of(old, 1), value))
    return table(New).get(db, 1).value, old.get(db, 1).value


@pytest.mark.long(after=2)
@pytest.mark.parametrize(("hint", "stored"), SAME)
def test_another_form_of_the_same_value_is_no_change(db, hint, stored):
    read, before = read_with(db, hint, stored, lambda value: value)
    assert read == before


@pytest.mark.long(after=2)
@pytest.mark.parametrize(("hint", "stored", "change"), OTHER)
def test_a_change_is_found_at_any_depth(db, hint, stored, change):
    with pytest.raises(RowError, match="in value, which is read as"):
        read_with(db, hint, stored, change)


# --- a review covers what it showed -----------------------------------------------------------------------------------


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("before", "after", "words"),
    [
        ((str, "free"), (Literal["free", "trial"], "trial"), ["its type was", "its default was"]),
        (
            (str, ""),
            (Annotated[str, pydantic.AfterValidator(str.lower), pydantic.Field(max_length=9)], ""),
            ["constraints", "other code"],
        ),
        ((int, 0), (Annotated[float, pydantic.AfterValidator(abs)], 0), ["its type was", "other code"]),
    ],
)
def test_one_change_of_a_field_hides_no_other(db, before, after, words):
    running(db, table(pydantic.create_model("Row", id=int)))
    apply(db, [table(pydantic.create_model("Row", id=int, x=before))])
    new = table(pydantic.create_model("Row", id=int, x=after))
    reasons = " ".join(step.reason for step in plan(db, [new]) if step.subject == "t.x")
    assert [word for word in words if word not in reasons] == []
    accept(db, [new], ["t.x"])
    running(db, new)


def test_a_review_does_not_cover_a_change_that_appears_after_it(db):
    running(db, table())
    new = table(x=(list, field(default_factory=lambda: [datetime.date.today()])))
    accept(db, [new], ["t.x"])
    apply(db, [running(db, table(x=(int, 0)))])
    assert_refused(db, new, "t.x", "its type was")


# --- pytikv 0.3.0 -----------------------------------------------------------------------------------------------------


@pytest.mark.long
def test_a_release_in_doubt_is_stored_as_not_run_and_still_known_for_a_rollback(db, release):
    filled(db, release(STRIP))
    doubted = release(SPLIT, field="tier: str = 'free'")
    doubted.put(db, doubted.cls(3))
    stored = json.loads(db.snapshot().get(doubted.schema.place.description_key))
    assert [one["use"] for one in stored["releases"]["known"]] == ["writes", ""]

    accept(db, [newer := release(SPLIT, field="tier: str = 'trial'")], ["t.tier"])
    apply(db, [newer])
    restart(db)
    assert doubted.get(db, 3).tier == "free"


EARLIER = """
import sys, pytikv, pytikv.model
with pytikv.TransactionClient.connect(sys.argv[1], strict=True) as db:
    if sys.argv[2] == "accept":
        pytikv.model.accept(db, [t], ["t"])
    else:
        t.put(db, t.cls(1, "Ann"))
"""


@pytest.mark.long
@pytest.mark.process
def test_the_reviews_that_version_0_3_has_stored_still_hold(tmp_path, release, compared):
    environment, url = environment_of("f4ee9b90", tmp_path), f"embedded://{tmp_path}/store"

    def with_0_3(body, step):
        script = tmp_path / "script.py"
        script.write_text(source_of(body) + EARLIER)
        subprocess.run([sys.executable, script, url, step], env=environment, check=True, timeout=120)

    with_0_3(STRIP, "put")
    with_0_3(LOWER, "accept")
    with pytikv.TransactionClient.connect(url) as client:
        assert [release(body).get(client, 1).name for body in (STRIP, LOWER)] == ["Ann", "ann"]
        assert compared == []
