"""The source of generated classes is edited. Either `plan` lists the edit, or both releases agree in everything."""

import collections
import json
import logging
import random

import pytest

import pytikv
from pytikv.model import RowError, SchemaError, apply, plan
from tests.model.description import sources
from tests.support.table_parts import row_key_of

ROWS = 6


@pytest.fixture(autouse=True)
def releases_are_separate_programs(monkeypatch, caplog):
    monkeypatch.setattr("pytikv.model.table.register", lambda schema: None)
    caplog.set_level(logging.ERROR, "pytikv")


def write(rng, db, table, keys):
    table.put_many(db, [table.cls(**sources.fields_of(rng, table.cls) | {"id": key}) for key in keys])


def write_as_the_first_release(rng, db, table, key):
    """Store a row from before the class got its fields with defaults."""
    write(rng, db, table, [key])
    description, row_key = table.description, row_key_of(table, key)
    indexed = {field for index in table.schema.indexes.values() for field in index.fields}
    defaults = {
        name
        for record in description.definitions.values()
        for name, member in record["properties"].items()
        if "default" in member
    }
    defaults |= {name for name, field in description.fields.items() if field.default} - indexed
    value = db.snapshot().get(row_key)
    body = json.loads(value[2:], object_hook=lambda held: {name: held[name] for name in held.keys() - defaults})
    db.run(lambda txn: txn.put(row_key, value[:2] + json.dumps(body).encode()))


def are_alike(old, new, names, unshared):
    """Compare what two releases read. `names` has the renamed fields, `unshared` those that only one has."""
    if isinstance(old, dict) and isinstance(new, dict):
        old = {names.get(name, name): value for name, value in old.items() if name not in unshared}
        new = {name: value for name, value in new.items() if name not in unshared}
        return old.keys() == new.keys() and all(are_alike(old[name], new[name], names, unshared) for name in old)
    if isinstance(old, list) and isinstance(new, list):
        return len(old) == len(new) and all(are_alike(*pair, names, unshared) for pair in zip(old, new, strict=True))
    return old == new


def disagreement(rng, db, modules, tables):
    """Let both releases write, and return how their reads or queries differ. Empty: they do not."""
    before, after = ([line for cls in module.classes for line in cls.lines] for module in modules)
    names = {line.was: line.name for line in after if line.was}
    unshared = {line.name for line in before} ^ {line.was or line.name for line in after}
    old, new = tables
    try:
        write(rng, db, new, range(100, 100 + ROWS))
        write(rng, db, old, [200])
        old.update(db, 100)
        new.update(db, 1)
        rows = [table.select().all(db) for table in tables]
        for pair in zip(*rows, strict=True):
            if not are_alike(*map(sources.meaning, pair), names, unshared):
                return f"they read {pair}"
        for table, records in zip(tables, rows, strict=True):
            for name, index in table.schema.indexes.items():
                wanted = {one.id for one in records if index.where is None or index.where(one)}
                if {one.id for one in table.select().using(name).iter(db)} != wanted:
                    return f"the index {name} lacks rows"
    except (RowError, SchemaError) as error:
        return str(error)
    return ""


def try_edit(seed, folder, monkeypatch):
    """Return the kind of one random edit, and what became of it."""
    rng = random.Random(seed)
    first = sources.generate(rng)
    second, edit, is_safe = sources.edited(rng, first)
    texts = [sources.source_of(module) for module in (first, second)]
    old, new = tables = [sources.load(text, folder, monkeypatch).table for text in texts]
    story = f"seed {seed}, {edit}:\n{texts[0]}\nbecame\n{texts[1]}"

    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        write(rng, db, old, range(ROWS))
        if first.codec == "json" and rng.random() < 0.5:
            write_as_the_first_release(rng, db, old, 50)
            is_safe = is_safe and edit != "change_default"
        assert plan(db, [old]) == [], story
        steps = plan(db, [new])
        if listed := [str(step) for step in steps if step.action in ("unsafe", "note")]:
            assert not is_safe, f"false alarm {listed}\n{story}"
            return edit, "listed"
        for step in steps:
            if (step.action, step.when) == ("build", "before"):
                new.build_index(db, step.name)
        assert not disagreement(rng, db, (first, second), tables), f"missed\n{story}"
        apply(db, [new])
        assert {step.action for step in plan(db, [new])} <= {"drop"}, story
    return edit, "safe" if is_safe else "harmless"


@pytest.mark.long
@pytest.mark.parametrize("first_seed", range(0, 80, 10))
def test_an_edit_is_listed_or_both_releases_agree(first_seed, tmp_path, monkeypatch):
    seeds = range(first_seed, first_seed + 10)
    outcomes = collections.Counter(try_edit(seed, tmp_path, monkeypatch)[1] for seed in seeds)
    assert outcomes["listed"]


def test_the_comparison_notices_edits_that_plan_would_miss(tmp_path, monkeypatch):
    monkeypatch.setattr("pytikv.model.inferred.changes.planning.differences", lambda *_: [])
    with pytest.raises(AssertionError, match="missed"):
        [try_edit(seed, tmp_path, monkeypatch) for seed in range(20)]
