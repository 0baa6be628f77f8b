"""An interrupted `apply --stopped` trusts no row that was written after its conversion."""

import contextlib
import dataclasses
import itertools
import random
import re

import pytest

from pytikv.backup import backup, restore
from pytikv.client.txn.for_tables.access import core_of, runtime_of
from pytikv.model import SchemaError, Table
from pytikv.model.migrations.runner.checksums import all_checksums, delete_checksums
from tests.model.migrations.runner.commits import at_commits, store_with
from tests.model.migrations.runner.shop import ORDER, RAISE, USER, Order, User, column, fill, orders, pairs, rows, users
from tests.support.cases import seed_cases
from tests.support.stopped_jobs import interrupt

ADD = 'AddField("user", "cents", int, missing=0)'
DROP = 'DropField("user", "credit")'
BACKFILL = 'Backfill("user", to_cents)'
INDEX = 'AddIndex("user", "email")'
RUN = 'Run(convert, "user")'
CODE = """
import dataclasses
from pytikv.model import Table

Row = dataclasses.make_dataclass("Row", [("id", int), ("credit", int), ("cents", int)])

def to_cents(row):
    return {"cents": row["credit"] * 100}

def shout(row):
    return {"email": row["email"] + "!"}

def convert(db):
    table = Table("user", Row, key="id")
    for row in table.select().allow_scan().all(db):
        table.update(db, row.id, cents=row.credit * 100)
"""
PLACE = users().schema.place


def write(shop, *steps, files=1, last=DROP):
    """Write a conversion and a last step, into one migration or two."""
    if files == 1:
        return shop.write(2, ADD, ", ".join([*steps, last]), CODE)
    return shop.write(2, ADD, ", ".join(steps), CODE).write(3, "", last)


def follow_advice(shop, error):
    steps, file, position, name = re.search(
        r"add (.*) to (\w+) (directly after|at the start of) `(.*?)`", str(error)
    ).groups()
    path = shop.folder / f"{file}.py"
    text = path.read_text()
    lines = [text if CODE in text else CODE + text]
    lines += [f"def {one}(x): return {one.partition('_again')[0]}(x)" for one in re.findall(r"\w+_again", steps)]
    if position == "directly after":
        lines += [f"steps = before if {name!r} in map(str, before) else after"]
        lines += [f"at = list(map(str, steps)).index({name!r}) + 1"]
    else:
        lines += [f"steps, at = {name}, 0"]
    path.write_text("\n".join([*lines, f"steps[at:at] = [{steps.replace(' and ', ', ')}]"]))


def resume_after_a_write(shop, db, key=0):
    """Write a converted row as the old release, expect a refusal, and finish as it advises."""
    users().put(db, User(key, "", 99))
    with pytest.raises(SchemaError, match=f"the row with the key {key}") as refusal:
        shop.apply(db, stopped=True)
    follow_advice(shop, refusal.value)
    shop.apply(db, stopped=True)
    assert (column(db, "cents")[0], leftovers(db), set(shop.states(db))) == (9900, [], {"finished"})


def leftovers(db):
    return [key for key in pairs(db) if key.startswith((all_checksums(PLACE), PLACE.stopped_run_key))]


def stop_at(report):
    reports = itertools.count()

    def stop(step, progress):
        if next(reports) == report:
            raise KeyboardInterrupt

    return stop


def stop_in_index(step, progress):
    if "index" in step.description and step.state == "running":
        raise KeyboardInterrupt


def interrupt_stopped(shop, db):
    """Interrupt the first backfill after the users 0 and 1."""
    interrupt(lambda db, **options: shop.apply(db, stopped=True, **options), db)


def forget_run(db):
    """Leave what pytikv 0.6.0 would have stored."""
    runtime_of(db).run(delete_checksums(core_of(db), all_checksums(PLACE)))
    db.run(lambda txn: txn.delete(PLACE.stopped_run_key))


@pytest.mark.parametrize("is_recorded", [True, False], ids=["recorded", "left by 0.6.0"])
@pytest.mark.parametrize("files", [1, 2])
def test_a_write_to_a_converted_row_is_kept_by_following_the_advice(shop, db, files, is_recorded):
    interrupt_stopped(write(shop, BACKFILL, files=files), db)
    if not is_recorded:
        forget_run(db)
    assert shop.release(1).apply(db) == []
    users().update(db, 0, credit=99)
    with pytest.raises(SchemaError, match="0002_step belongs to an unfinished apply --stopped"):
        shop.apply(db)
    evidence = "the row with the key 0" if is_recorded else "stored no checksums"
    with pytest.raises(SchemaError, match=evidence):
        shop.finish(db)
    with pytest.raises(SchemaError, match=evidence):
        shop.apply(db, stopped=True, dry_run=True)
    with pytest.raises(SchemaError, match=evidence) as refusal:
        shop.apply(db, stopped=True)
    assert column(db) == [99, 1, 2, 3, 4]

    follow_advice(shop, refusal.value)
    shop.apply(db, stopped=True)
    assert (column(db, "cents"), leftovers(db), shop.apply(db)) == ([9900, 100, 200, 300, 400], [], [])


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_conversion_without_a_drop_is_compared_too(shop, db, is_applied):
    write(shop, BACKFILL, last="")
    if is_applied:
        shop.apply(db)
    interrupt_stopped(shop, db)
    assert shop.release(2 if is_applied else 1).apply(db) == []
    resume_after_a_write(shop, db)


@pytest.mark.parametrize("is_written", [False, True])
def test_a_conversion_that_a_restore_has_undone_is_compared_too(folder, db, tmp_path, is_written, monkeypatch):
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)
    folder.write(1, f"{USER % ''}, {ORDER % ''}").apply(db)
    fill(db)
    orders().put(db, Order(1, 1))
    backup(db, tmp_path / "saved")
    steps = f'{BACKFILL}, Backfill("order", keep), {DROP}'
    folder.write(2, ADD, steps, CODE + "def keep(row): return None").apply(db, stopped=True)
    restore(tmp_path / "saved", db, tables=["user"], replace=True)
    interrupt_stopped(folder, db)
    with pytest.raises(SchemaError, match="0002_step belongs to an unfinished apply --stopped"):
        folder.apply(db)
    if is_written:
        resume_after_a_write(folder, db)
    folder.apply(db, stopped=True)
    assert (column(db, "cents")[1:], leftovers(db)) == ([100, 200, 300, 400], [])


def test_the_repetition_precedes_the_steps_that_need_its_results(shop, db):
    optional = 'AddField("user", "cents", int | None, missing=None)'
    interrupt_stopped(shop.write(2, optional, f'{BACKFILL}, AlterField("user", "cents", int), {DROP}', CODE), db)
    resume_after_a_write(shop, db, key=-1)


@pytest.mark.parametrize("lists", [(INDEX, ""), ("", INDEX), (f"{INDEX}, {DROP}", "")], ids=str)
def test_the_repetition_for_a_finished_migration_goes_into_the_next(shop, db, lists):
    with pytest.raises(KeyboardInterrupt):
        write(shop, BACKFILL, last="").write(3, *lists).apply(db, stopped=True, on_progress=stop_in_index)
    resume_after_a_write(shop, db)


def test_a_conversion_whose_source_is_dropped_is_final(shop, db):
    with pytest.raises(KeyboardInterrupt):
        write(shop, BACKFILL).write(3, INDEX).apply(db, stopped=True, on_progress=stop_in_index)
    Table("user", dataclasses.make_dataclass("Row", [("id", int), ("email", str)]), key="id").update(db, 0, email="")
    shop.apply(db, stopped=True)
    assert (column(db, "cents"), leftovers(db)) == ([0, 100, 200, 300, 400], [])


def test_a_database_that_has_finished_follows_the_advice_too(shop, db, new_place):
    with new_place().connect() as staging:
        write(shop, BACKFILL).apply(staging)
        interrupt_stopped(shop, db)
        users().update(db, 0, credit=99)
        with pytest.raises(SchemaError) as refusal:
            shop.apply(db, stopped=True)
        follow_advice(shop, refusal.value)
        shop.apply(staging, skip=re.findall(r"--skip (\S+)", str(refusal.value)))
        assert shop.states(staging) == ["finished"] * 2


@pytest.mark.parametrize("command", ["apply", "finish"])
def test_deleted_rows_and_writes_ahead_of_the_backfill_need_no_second_conversion(shop, db, command):
    interrupt_stopped(write(shop, BACKFILL), db)
    users().delete(db, 1)
    users().put_many(db, [User(2, "", 7), User(9, "", 8)])
    shop.apply(db, stopped=True) if command == "apply" else shop.finish(db)
    assert (column(db, "cents"), leftovers(db)) == ([0, 700, 300, 400, 800], [])


def test_a_drop_that_has_waited_for_a_later_migration_is_refused_too(shop, db):
    shop.write(2, "", DROP).apply(db)
    interrupt_stopped(shop.write(3, ADD, BACKFILL, CODE), db)
    users().update(db, 0, credit=99)
    with pytest.raises(SchemaError, match="to 0003_step directly after `backfill user with to_cents`"):
        shop.apply(db, stopped=True)
    again = CODE + "def to_cents_again(row): return to_cents(row)"
    shop.write(3, ADD, f'{BACKFILL}, Backfill("user", to_cents_again)', again).apply(db, stopped=True)
    assert column(db, "cents")[0] == 9900


def test_the_copy_from_before_a_correction_is_refused_too(shop, db):
    interrupt_stopped(write(shop, BACKFILL), db)
    earlier = shop.release(2)
    interrupt_stopped(shop.write(2, ADD, f"{BACKFILL}, {DROP}", CODE.replace("* 100", "* 10 * 10")), db)
    with pytest.raises(SchemaError, match="unfinished apply --stopped"):
        earlier.apply(db)


def test_the_deployed_release_still_starts_although_the_run_finishes_its_migration(shop, db):
    shop.write(2, ADD, BACKFILL, CODE).apply(db)
    interrupt_stopped(shop.write(3, "", DROP), db)
    assert shop.release(2).apply(db) == []


def test_a_backfill_that_was_added_to_an_applied_migration_is_no_stopped_run(shop, db):
    write(shop).apply(db)
    interrupt(write(shop, BACKFILL).finish, db)
    shop.deploy(db)
    assert (column(db, "cents"), leftovers(db)) == ([0, 100, 200, 300, 400], [])


RESUMING = """
def resume(db):
    table = Table("user", Row, key="id")
    for row in table.select().allow_scan().all(db):
        if row.id == 3 and os.environ.get("FAULT"):
            raise getattr(builtins, os.environ["FAULT"])
        if not row.cents:
            table.update(db, row.id, cents=row.credit * 100)
"""


@pytest.mark.parametrize("is_written", [False, True])
@pytest.mark.parametrize("fault", [KeyboardInterrupt, ValueError, SystemExit])
def test_a_function_that_has_not_returned_is_compared_too(shop, db, monkeypatch, fault, is_written):
    code = "import builtins, os" + CODE + RESUMING
    monkeypatch.setenv("FAULT", fault.__name__)
    with pytest.raises(fault):
        shop.write(2, ADD, f'Run(resume, "user"), {DROP}', code).apply(db, stopped=True)
    monkeypatch.delenv("FAULT")
    code = code.replace("row.id == 3", "row.id == 4")
    shop.write(2, ADD, f'Run(resume, "user"), {DROP}', code)
    if is_written:
        users().update(db, 1, credit=99)
    # Like a kill, SystemExit leaves no checksums.
    if is_written or fault is SystemExit:
        with pytest.raises(SchemaError, match="killed" if fault is SystemExit else "the row with the key 1"):
            shop.apply(db, stopped=True)
        shop.write(
            2,
            ADD,
            f'Run(resume, "user"), Run(resume_again, "user"), {DROP}',
            code + "def resume_again(db): convert(db)",
        )
    shop.apply(db, stopped=True)
    assert (column(db, "cents"), leftovers(db)) == ([0, 9900 if is_written else 100, 200, 300, 400], [])


COPYING = """
Copy = dataclasses.make_dataclass("Copy", [("id", int), ("user", int)])

def copy(db):
    found = Table("user", Row, key="id").select().allow_scan().all(db)
    Table("order", Copy, key="id", index=["user"]).put_many(db, [Copy(row.id, row.credit) for row in found])

def double(row):
    return {"user": 2 * row["user"]}
"""


def test_later_steps_on_the_other_tables_of_a_function_are_repeated_too(shop, db):
    steps = 'Run(copy, ["user", "order"]), Backfill("order", double)'
    interrupt_stopped(shop.write(2, ADD, steps, CODE + COPYING), db)
    users().update(db, 0, credit=99)
    with pytest.raises(SchemaError) as refusal:
        shop.apply(db, stopped=True)
    follow_advice(shop, refusal.value)
    shop.apply(db, stopped=True)
    assert [row["user"] for row in rows(db, "order")] == [198, 2, 4, 6, 8]


def test_a_row_that_was_corrected_for_a_failed_step_needs_no_edit_of_the_migration(shop, db):
    shop.write(2, "", 'Backfill("user", add_one), AddCheck("user", "small", c.credit < 5)', RAISE)
    with pytest.raises(SchemaError, match=r"(?s)Correct the rows.*--skip 0002_step\.add_one_again"):
        shop.apply(db, stopped=True)
    users().update(db, 4, credit=0)
    with pytest.raises(SchemaError, match=r"(?s)out of date.*If you know.*--skip 0002_step\.add_one_again"):
        shop.apply(db, stopped=True)
    shop.apply(db, stopped=True, skip=["0002_step.add_one_again"])
    assert (column(db), leftovers(db), shop.states(db)) == ([1, 2, 3, 4, 0], [], ["finished"] * 2)


@pytest.mark.parametrize(("last", "is_scanned"), [("", False), (INDEX, True)])
def test_a_function_needs_checksums_only_if_the_run_could_be_interrupted_behind_it(shop, db, last, is_scanned):
    with pytest.raises(KeyboardInterrupt):
        write(shop, RUN, last=last).apply(db, stopped=True, on_progress=stop_at(1))
    assert any(key.startswith(all_checksums(PLACE)) for key in pairs(db)) == is_scanned
    shop.apply(db, stopped=True)
    assert (column(db, "cents"), leftovers(db)) == ([0, 100, 200, 300, 400], [])


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_later_migration_may_undo_an_interrupted_run(shop, db, is_stopped):
    interrupt_stopped(write(shop, BACKFILL), db)
    users().update(db, 0, credit=99)
    keep = 'AddField("user", "credit", int, missing=0, cancels="0002_step")'
    with pytest.raises(SchemaError, match="unfinished apply --stopped"):
        shop.write(3, keep).apply(db)
    shop.write(3, f'Cancel("0002_step", "to_cents"), {keep}', 'DropField("user", "cents")').apply(
        db, stopped=is_stopped
    )
    shop.finish(db)
    assert (column(db), leftovers(db), set(shop.states(db))) == ([99, 1, 2, 3, 4], [], {"finished"})


def test_a_conversion_that_is_skipped_is_not_compared(shop, db):
    interrupt_stopped(write(shop, BACKFILL, last=""), db)
    users().update(db, 0, credit=99)
    shop.apply(db, stopped=True, skip=["0002_step.to_cents"])
    assert (column(db, "cents"), leftovers(db)) == ([0, 100, 0, 0, 0], [])


def test_a_row_that_was_deleted_after_a_function_has_copied_it_counts(shop, db):
    with pytest.raises(KeyboardInterrupt):
        write(shop, RUN, INDEX).apply(db, stopped=True, on_progress=stop_at(1))
    users().delete(db, 4)
    with pytest.raises(SchemaError, match="rows were deleted"):
        shop.apply(db, stopped=True)


def test_the_writes_of_a_failed_function_do_not_count(shop, db):
    steps = f'Backfill("user", shout), Run(both, "user"), {DROP}'
    with pytest.raises(ZeroDivisionError):
        shop.write(2, ADD, steps, CODE + "def both(db): convert(db); 1 / 0").apply(db, stopped=True)
    shop.write(2, ADD, steps, CODE + "def both(db): convert(db)").apply(db, stopped=True)
    assert rows(db)[1] == {"id": 1, "email": "1@shop!", "cents": 100}


@pytest.mark.parametrize("options", [{"keys": "text"}, {"shards": 3}, {"groups": {"money": ["credit"]}}], ids=str)
@pytest.mark.parametrize("is_written", [False, True])
def test_each_layout_of_rows_is_compared(folder, db, options, is_written):
    old = users(**options)
    folder.make([old], "initial")
    folder.apply(db)
    fill(db, **options)
    interrupt_stopped(write(folder, BACKFILL), db)
    if is_written:
        old.put_many(db, [User(at, f"{at}@shop", 9) for at in range(5)])
    with pytest.raises(SchemaError, match="out of date") if is_written else contextlib.nullcontext():
        folder.apply(db, stopped=True)
    assert folder.states(db)[-1] == ("applied" if is_written else "finished")


@pytest.mark.parametrize("seed", seed_cases(16, in_ci=5))
def test_generated_interruptions_and_writes_lose_nothing(shop, db, seed):
    rng, credits, is_disturbed = random.Random(seed), dict(enumerate(range(5))), False
    steps = rng.choice([[BACKFILL], [RUN], [BACKFILL, 'Backfill("user", shout)'], [RUN, 'Backfill("user", shout)']])
    write(shop, *steps, files=rng.choice([1, 2]), last=rng.choice([DROP, INDEX]))
    for attempt in range(20):
        stop = stop_at(rng.randrange(1, 5)) if attempt < 5 else None
        try:
            shop.apply(db, stopped=True, batch=rng.randint(1, 3), jobs=rng.choice([1, 3]), on_progress=stop)
            break
        except KeyboardInterrupt:
            if "credit" in rows(db)[0] and shop.states(db)[-1] != "finished" and rng.random() < 0.5:
                key, is_disturbed = rng.randrange(-1, 7), True
                credits[key] = rng.randrange(10, 99)
                users().put(db, User(key, "", credits[key]))
        except SchemaError as error:
            if not is_disturbed:
                raise
            is_disturbed = False
            follow_advice(shop, error)
    assert {row["id"]: row["cents"] for row in rows(db)} == {key: 100 * one for key, one in credits.items()}
    assert (set(shop.states(db)), leftovers(db)) == ({"finished"}, [])


@pytest.mark.long
@pytest.mark.own_server("it copies the store after each commit")
@pytest.mark.parametrize("first", [BACKFILL, RUN])
def test_an_undisturbed_run_finishes_after_a_kill_at_any_commit(shop, db, monkeypatch, first):
    moments = []
    with monkeypatch.context() as patch:
        at_commits(patch, lambda txn: lambda: moments.append(txn.commit_ts))
        write(shop, first, 'Backfill("user", shout)').apply(db, stopped=True, batch=3)
    for number, ts in enumerate(moments):
        with store_with(dict(db.snapshot(ts).scan())) as survivor:
            copy = shop.release(2)
            if any(
                step.state == "running" and step.description.startswith("run")
                for step in copy.status(survivor)[-1].steps
            ):
                try:
                    copy.apply(survivor, stopped=True, dry_run=True)
                except SchemaError as error:
                    follow_advice(copy, error)
            copy.apply(survivor, stopped=True, batch=2)
            assert (rows(survivor), leftovers(survivor)) == (rows(db), []), number
