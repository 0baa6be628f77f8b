"""The operator of an application with releases, who deploys them as the manual says and follows the advice of errors.

It never reads the stored schema. What a store must enforce follows from the releases and the commands that have ended.
"""

import contextlib
import functools
import itertools
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, TypeVar

from pytikv import AsyncTransactionClient
from pytikv.model import Progress, RowError, SchemaError, StepStatus, UniqueViolation
from pytikv.model.schema.catalog import leases
from tests.application.client import Client, Runtime
from tests.application.fleet import REFUSALS, Command, Fleet
from tests.application.interruptions import Interrupted
from tests.application.truth.answers import Call
from tests.application.truth.query import Query
from tests.application.truth.rules import Excluded, Rule, Rules, Unique
from tests.application.truth.schema import Index
from tests.application.workload.draw import Draw
from tests.application.workload.operations import (
    backfill_job,
    broken,
    other_steps,
    read_with_validator,
    repairs,
    write_that_breaks,
)
from tests.application.workload.reads import all_of
from tests.application.workload.refused import draw_contradicting_view, draw_refused_view
from tests.application.workload.releases import COMPLETE, MESSAGE, Release, View
from tests.application.workload.tables import stores_schemas
from tests.application.workload.writes import delete, put, put_with

T = TypeVar("T")

REPLICAS = {"shop-1": "shop", "shop-2": "shop", "billing": "billing"}
_SCRIPT = "script"
_ATTEMPTS = 8
_FRESH_ROWS = 4
_UNFINISHED_STOP = "belongs to an unfinished apply --stopped"
_STALE_ROWS = "may be out of date"
_MIGRATE_OR_UNDO = "--from-store|Declare the table as it is stored"


class Operator:
    def __init__(self, fleet: Fleet, db: AsyncTransactionClient, rt: Runtime) -> None:
        self.db = db
        self.applied = 0
        self.finished = 0
        self.is_stopped = False
        """Whether a stopped deployment is in progress."""
        self._fleet = fleet
        self._app = fleet.app
        self._releases = fleet.app.releases
        self._rt = rt
        self._draw = Draw(fleet.app.seed, "operator")
        self._stop_draw = Draw(fleet.app.seed, "stopped runs")
        self._schema_draw = Draw(fleet.app.seed, "store-schema")
        self._deployments: list[tuple[int, int]] = []
        """The release before and the one after each `apply` that is not finished."""
        self._may_have_stale_rows = False
        """Whether a row was written since the present command first ran."""
        self._has_stale_rows = False
        """Whether one of these rows was already converted."""

    async def deploy_all(self) -> None:
        last = len(self._releases) - 1
        await self._roll_out(0)
        while self.applied + 1 < self._releases.first_migrated:
            await self.deploy(self.applied + 1)
        while self.applied < last:
            await self.deploy(min(last, self.applied + self._draw.choice([1, 1, 1, 2, 3])))
        if self.finished < last:
            await self._finish()
        await self._fleet.serve(4)
        await self._stop_all()

    async def deploy(self, target: int) -> None:
        draw, previous = self._draw, self.applied
        if target < self._releases.first_migrated:
            await self._deploy_without_migration(target)
            return
        if previous < self._releases.first_migrated:
            self._note("adoptions from the store", target)
            await self._retried(functools.partial(self._app.repository.make_from_store, self.db))
        is_conversion = self._releases[previous + 1].backfills and self._drops_field(target)
        if draw.chance(0.08) or (is_conversion and self._stop_draw.chance(0.7)) or not self._can_run_beside(target):
            await self._deploy_stopped(target)
        elif not await self._apply(target):
            await self._follow_advice(target)
        else:
            self._app.counts["skipped releases"] += target - previous - 1
            if draw.chance(0.3):
                await self._roll_out(target, draw.randint(1, len(REPLICAS)))
                await self._roll_back(previous)
            else:
                await self._roll_out(target)
            if draw.chance(0.6):
                await self._finish()

    async def recover(self, finished: int, *, is_new_store: bool, was_stopped: bool) -> None:
        """Start the last release on tables that a restore has taken back to an earlier one.

        `was_stopped` tells whether the backup was made during a stopped deployment.
        """
        self.finished, target = finished, self.applied
        self._deployments.clear()
        if target < self._releases.first_migrated:
            await self._catch_up(target)
            await self._roll_out(target)
            return
        is_unowned = finished < self._releases.first_migrated
        if is_unowned:
            await self._prepare_adoption()
        with self._backfills(target) as during:
            try:
                await self._run("apply", target, during)
            except SchemaError as error:
                # Only the old store knows that the releases in between have stopped, and that it has done their drops.
                is_expected = is_new_store or is_unowned or "a second time" in str(error)
                is_resumed = was_stopped and _UNFINISHED_STOP in str(error)
                if not is_resumed and not (is_expected and self._is_right_refusal(error, target)):
                    raise
                await self._run("apply", target, during, stopped=True)
            await self._retire_values()
            await self._roll_out(target)
            await self._run("finish", target, during)
        await self._expect_finished(target)

    def _drops_field(self, target: int) -> bool:
        return any("drop_field" in release.changes for release in self._releases[self.applied + 1 : target + 1])

    def _can_run_beside(self, target: int) -> bool:
        views = [*self._fleet.views.values(), *(self._releases.view(self.applied, one) for one in REPLICAS.values())]
        new = self._releases[self.applied + 1 : target + 1]
        return all(view.can_insert_for(release) for view in views for release in new)

    async def _follow_advice(self, target: int) -> None:
        if self.finished < self.applied:
            await self._finish()
        elif target > self.applied + 1 and self._draw.chance(0.7):
            await self.deploy(self.applied + 1)
        else:
            await self._deploy_stopped(target)

    def _note(self, what: str, release: int) -> None:
        self._app.counts[what] += 1
        self._app.log.append(f"{what}: release {release}, after ts {self._app.witness.latest_ts}")

    # --- programs -----------------------------------------------------------------------------------------------------

    async def _roll_out(self, release: int, replicas: int = len(REPLICAS)) -> None:
        fleet = self._fleet
        for replica in self._draw.sample(list(REPLICAS), replicas):
            if replica not in fleet.views or fleet.views[replica].release != release:
                await self._replace(replica, release)
                await fleet.serve(2)
        if _SCRIPT not in fleet.views:
            await self._replace(_SCRIPT, release)

    async def _replace(self, replica: str, release: int) -> None:
        await self._fleet.stop(replica)
        await self._fleet.start(replica, self._releases.view(release, REPLICAS.get(replica, _SCRIPT)))

    async def _roll_back(self, release: int) -> None:
        self._note("rollbacks", release)
        # A pipeline runs `apply` before each deployment, although the store is ahead of this folder.
        if self._draw.chance(0.5) and release >= self._releases.first_migrated:
            await self._fleet.run(self._command("apply", release), is_quiet=False)
        await self._roll_out(release)

    async def _stop_all(self) -> None:
        await self._fleet.drain()
        for replica in list(self._fleet.views):
            await self._fleet.stop(replica)

    # --- releases without migrations ----------------------------------------------------------------------------------

    async def _deploy_without_migration(self, target: int) -> None:
        previous = self.applied
        self._note("releases without migrations", target)
        refused = draw_refused_view(self._draw, self._releases.whole_view(previous))
        await self._expect_refusal(refused, _MIGRATE_OR_UNDO, list(refused.schema.tables))
        contradicting, tables = draw_contradicting_view(self._draw, self._releases.whole_view(previous))
        if tables:
            await self._expect_refusal(contradicting, "is stored with.*--from-store", tables, can_read=True)
        await self._add(target)
        if self._draw.chance(0.3):
            await self._roll_out(target, self._draw.randint(1, len(REPLICAS)))
            await self._roll_back(previous)
        await self._roll_out(target)
        # Its next write would add a dropped index again.
        if self._fleet.views[_SCRIPT].is_outdated_by(self._releases[target]):
            await self._replace(_SCRIPT, target)
        await self._remove(target)
        if self._runs_store_schema():
            await self._expect_stored(self._releases.whole_view(target))

    async def _catch_up(self, target: int) -> None:
        """Take restored tables through the later releases."""
        self.applied = self.finished
        self._fleet.change_rules(self._releases.rules([self.finished, min(self.finished + 1, target)]))
        for release in range(self.finished + 1, target + 1):
            await self._add(release, is_repeated=True)
            await self._remove(release)

    async def _prepare_adoption(self) -> None:
        """The first file may add to the schema of restored tables, but it refuses an index that it lacks."""
        first = self._releases.first_migrated
        self._fleet.change_rules(self._releases.rules(range(self.finished, first + 1)))
        # The backup may have been made while the next release was deployed.
        stale = [
            one
            for number in (self.finished, self.finished + 1)
            for one in self._releases.indexes_only_in(number, first)
        ]
        for table, index in dict.fromkeys(stale):
            await self._drop_index(first, table, index)

    async def _add(self, target: int, *, is_repeated: bool = False) -> None:
        """Store the new fields and build the new indexes of a release, while the old one writes."""
        fleet, view = self._fleet, self._releases.whole_view(target)
        new = self._releases.indexes_only_in(target, self.applied)
        unique = [table for table, index in new if index.is_unique]
        if unique and not is_repeated:
            await self._expect_refusal(view, "build_index", unique, can_read=True)
            await self._break_coming_rule(self._releases.rules([target]))
        if not new and not is_repeated and self._draw.chance(0.5):
            await self._replace(f"{COMPLETE}-1", target)
        if not unique and self._runs_store_schema():
            await self._store_ahead(view)
        early = [table for table in view.schema.tables if table not in unique and (not new or self._draw.chance(0.5))]
        for table in early:
            await self._write_first(view, table)
        fleet.change_rules(self._releases.rules([self.applied, target]))
        for table, index in new:
            await self._build_index(target, table, index)
        built = [Unique(table, index) for table, index in new if index.is_unique]
        fleet.change_rules(Rules(self._releases.rules_at(self.applied) + built))
        for table in view.schema.tables:
            if table not in early:
                await self._write_first(view, table)
        self.applied = target

    async def _remove(self, target: int) -> None:
        self._fleet.change_rules(Rules(self._fleet.rules.certain(), self._releases.rules_at(target)))
        for table, index in self._releases.indexes_only_in(target - 1, target):
            await self._drop_index(target, table, index)
        self.finished = target
        await self._settle(self._releases.rules([target]))
        await self._try_validator()

    async def _write_first(self, view: View, name: str) -> None:
        """Write a row with a new class while old ones replace it. Under an older lease, they would erase new fields."""
        table, draw = view.schema.tables[name], self._client(view).draw
        key = draw.likely_key(table)
        values = {id_: field.other_value for id_, field in view.fields.items()}
        self._note("first writes of a release", view.release)
        self._fleet.contended = view.release, name, key
        await self._rt.sleep(leases.LEASE_S / 4)

        async def write(delay_s: float = 0) -> None:
            if delay_s:
                await self._rt.sleep(delay_s)
            await self._retried(lambda: self._client(view).single(put_with(draw, table, key, values)))

        if self._runs_store_schema():
            await self._rt.gather(self._store_schema(view, name), write(self._schema_draw.uniform(0, 0.05)))
        else:
            await write()
        await self._rt.sleep(leases.LEASE_S)
        self._fleet.contended = None
        await self._retried(lambda: self._client(view).single(all_of(Query(table))))

    def _runs_store_schema(self) -> bool:
        return stores_schemas(self._schema_draw) and self._schema_draw.chance(0.5)

    async def _store_schema(self, view: View, name: str, *, is_quiet: bool = True) -> None:
        self._note("store-schema", view.release)
        program = self._app.repository.program(view)
        title = f"store-schema {name} of release {view.release}"
        command = self._witnessed(title, lambda db, **_: program.run(f"store_schema({name}, txn)", db))
        await self._fleet.run(command, is_quiet=is_quiet)

    async def _store_ahead(self, view: View) -> None:
        """A class that omits some fields can use a new one only if that is stored, and a read stores nothing."""
        for name in view.schema.tables:
            await self._store_schema(view, name, is_quiet=False)
        client = self._client(self._releases.view(view.release, "billing"))
        for table in client.draw.schema.tables.values():
            await self._retried(functools.partial(client.single, all_of(Query(table))))

    async def _expect_stored(self, view: View) -> None:
        program = self._app.repository.program(view)
        for name in view.schema.tables:
            is_stored = await self._retried(functools.partial(program.run, f"store_schema({name}, txn)", self.db))
            assert not is_stored, f"store-schema has changed {name}, although the {view} has written it"

    async def _build_index(self, release: int, table: str, index: Index) -> None:
        """If rows have the same unique value, correct them and build it again."""
        rules: list[Rule] = [Unique(table, index)] if index.is_unique else []
        for attempt in range(_ATTEMPTS):
            self._note("build_index", release)
            activity = self._app.witness.begin(f"build of {index.name}")
            try:
                await self._fleet.run(self._index_command("build_index", release, table, index), is_quiet=attempt > 1)
            except REFUSALS as error:
                # Of two builds at once, one may only learn that the other has failed.
                if not isinstance(error, UniqueViolation) and "another process changed it" not in str(error):
                    raise
                self._note("failed builds", release)
                reason = Call(f"rows have duplicates: {error}", lambda db: bool(broken(db, rules)))
            else:
                return
            activity.event.steps.append((reason, True))
            self._app.witness.succeed(activity)
            await self._repair(self.applied, rules)
        raise AssertionError(f"the build of {index.name} keeps failing, although the rows are corrected")

    async def _drop_index(self, release: int, table: str, index: Index) -> None:
        self._note("drop_index", release)
        await self._fleet.run(self._index_command("drop_index", release, table, index), is_quiet=False)

    def _index_command(self, name: str, release: int, table: str, index: Index) -> Command:
        method = getattr(self._app.repository.program(self._releases.whole_view(release)).names[table], name)
        title = f"{table}.{name}({index.name!r}) of release {release}"
        options = {"jobs": self._draw_jobs()} if name == "build_index" else {}
        return self._witnessed(title, lambda db, **more: method(db, index.name, **more), **options)

    async def _expect_refusal(self, view: View, advice: str, tables: Sequence[str], *, can_read: bool = False) -> None:
        """The later checks show that a refused class has changed neither a row nor the schema."""
        self._note("refused classes", view.release)
        self._app.log.append(str(view))
        program, name = self._app.repository.program(view), self._draw.choice(tables)
        draw, table = self._client(view).draw, view.schema.tables[name]
        # A class that can read the table is not refused for a delete that finds no row.
        source = (put_with(draw, table, draw.likely_key(table), {}) if can_read else delete(draw, table)).source
        if self._runs_store_schema():
            source = f"store_schema({name}, txn)"
        try:
            await self._retried(functools.partial(program.run, source, self.db))
        except RowError:
            if not can_read:
                raise
        except SchemaError as error:
            if not re.search(advice, str(error)):
                raise
        else:
            raise AssertionError(f"the {view} may write {name}")

    # --- commands -----------------------------------------------------------------------------------------------------

    async def _apply(self, target: int) -> bool:
        """Return False if `apply` rightly refuses to pass an unfinished release."""
        await self._write_rows()
        await self._break_coming_rule(self._rules_until_finish(target))
        fleet, before = self._fleet, self._fleet.rules
        after = self._rules_until_finish(target)
        during = Rules(before.certain(), after.certain())
        pending = self._releases[self.finished + 1 : target + 1]
        try:
            await self._run("apply", target, during)
        except SchemaError as error:
            if not self._is_right_refusal(error, target):
                raise
            self._note("refused deployments", target)
            fleet.change_rules(before)
            return False
        for one, later in itertools.combinations(pending, 2):
            assert not (one.backfills and "drop_field" in later.changes), "a drop has passed an unfinished backfill"
        self._deployments.append((self.applied, target))
        self.applied = target
        await self._settle(after)
        await self._retire_values()
        return True

    def _is_right_refusal(self, error: SchemaError, target: int) -> bool:
        done, pending = self._releases[: self.finished + 1], self._releases[self.finished + 1 : target + 1]
        return "--stopped" in str(error) and (_may_refuse(pending) or _may_skip_a_reader(done, pending))

    def _rules_until_finish(self, target: int) -> Rules:
        """Of the rules of unfinished releases, only the unique indexes and the wider types of new fields hold."""
        later = self._releases.rules(range(self.finished, target + 1)).uncertain()
        rules = self._releases.rules_at(self.finished) + [rule for rule in later if isinstance(rule, Unique)]
        lifted, doubtful = set[Rule](), set[Rule]()
        for old, new in (*self._deployments, (self.applied, target)):
            for rule, is_certain in self._releases.lifted_at_once(old, new):
                (lifted if is_certain else doubtful).add(rule)
        possible = [rule for rule in rules if rule not in lifted]
        return Rules(possible, [rule for rule in possible if rule not in doubtful])

    async def _finish(self) -> None:
        fleet, pending = self._fleet, self._releases[self.finished + 1 : self.applied + 1]
        await self._roll_out(self.applied)
        # Nobody remembers the script, unless it would meet values that it cannot read, or relies on a cascade.
        script, given_up_by = fleet.views[_SCRIPT], self._releases.given_up_by
        if not all(map(script.can_read, pending)) or given_up_by(script.release) != given_up_by(self.applied):
            await self._replace(_SCRIPT, self.applied)
        script = fleet.views[_SCRIPT]
        if any(script.is_outdated_by(release) for release in pending if release.number > script.release):
            fleet.outdated.add(script)
        await self._complete("finish", self.applied)
        await fleet.serve(2)
        if script in fleet.outdated:
            await self._expect_stop(script)
            await self._replace(_SCRIPT, self.applied)

    async def _deploy_stopped(self, target: int) -> None:
        self._note("stopped deployments", target)
        await self._stop_all()
        self.is_stopped = True
        await self._complete("apply", target, stopped=True)
        self.is_stopped = False
        await self._roll_out(target)

    async def _complete(self, command: str, target: int, **options: Any) -> None:
        await self._write_rows()
        await self._break_coming_rule(self._releases.rules([target]))
        with self._backfills(target) as during:
            if options.get("stopped") and self._releases[self.applied + 1].backfills and self._stop_draw.chance(0.8):
                await self._give_up_stop(target, during)
            await self._run(command, target, during, **options)
        await self._expect_finished(target)

    async def _give_up_stop(self, target: int, during: Rules) -> None:
        """Interrupt a stopped deployment in a backfill of its first new release, and let the old release write."""
        self._fleet.change_rules(during)
        first, reached = f"{self._releases.file_number(self.applied + 1):04}_", []

        def interrupt(step: StepStatus, progress: Progress) -> None:
            # A failed backfill that has changed no row would start over.
            if step.migration.startswith(first) and step.description.startswith("backfill") and progress.changed:
                reached.append((step.tables[0], progress.position))
                raise Interrupted

        command = self._command("apply", target, stopped=True)
        # After a failed step, `_run` meets the same rows again.
        with contextlib.suppress(Interrupted, SchemaError, *self._app.expected_errors):
            await command(self.db, on_progress=interrupt)
        if not reached:
            return
        self._note("interrupted stops", target)
        assert not await self._refusal_of_apply(self.applied), "the old release cannot start"
        assert _UNFINISHED_STOP in await self._refusal_of_apply(target), "apply has passed an unfinished stopped run"
        # The old names of renamed fields end ahead of the backfills.
        old, new = self._releases[self.applied].names, self._releases[self.applied + 1].names
        has_renames = any(new.get(id_, name) != name for id_, name in old.items())
        if self._can_run_beside(self.applied + 1) and not has_renames and self._stop_draw.chance(0.7):
            before = await self._retried(functools.partial(self._passed_rows, *reached[0]))
            await self._write_rows()
            await self._fleet.drain()
            after = await self._retried(functools.partial(self._passed_rows, *reached[0]))
            self._may_have_stale_rows = True
            self._has_stale_rows = bool(after.items() - before.items())

    async def _refusal_of_apply(self, target: int) -> str:
        try:
            await self._retried(functools.partial(self._command("apply", target), self.db))
        except SchemaError as error:
            return str(error)
        return ""

    async def _passed_rows(self, table: str, position: bytes | None) -> dict[bytes, bytes]:
        """Return the stored rows up to the position of a backfill. None is its end."""
        snapshot, ranges = await self.db.snapshot(), self._app.witness.row_ranges(table)
        pairs = [pair for start, end in ranges async for pair in snapshot.scan(start, end)]
        return {key: value for key, value in pairs if position is None or key <= position}

    def _convert_again(self, error: SchemaError, target: int) -> None:
        assert self._may_have_stale_rows, f"an undisturbed run was refused: {error}"
        self._note("repeated conversions", target)
        self._app.log.append(str(error))
        self._app.repository.add_repetitions(str(error))
        self._has_stale_rows = False

    async def _expect_finished(self, target: int) -> None:
        self.applied = self.finished = target
        self._deployments.clear()
        await self._settle(self._releases.rules([target]))
        await self._try_validator()
        self._fleet.retired.clear()
        assert set(await self._states(target)) == {"finished"}

    @contextlib.contextmanager
    def _backfills(self, target: int) -> Iterator[Rules]:
        """Expect the backfills up to a release within a block, and yield the rules that hold meanwhile."""
        during = self._releases.rules(range(self.finished, target + 1))
        due = [one for release in self._releases[self.finished + 1 : target + 1] for one in release.backfills]
        jobs = {one.name: backfill_job(one, self._app.schema.tables[one.table]) for one in due}
        with self._app.witness.expecting_backfills(jobs, during):
            yield during
        self._app.counts["backfills of migrations"] += len(due)

    async def _run(self, name: str, target: int, during: Rules, **options: Any) -> None:
        """Run a command. If rows break a new rule, correct them and run it again."""
        fleet, command = self._fleet, self._command(name, target, **options)
        fleet.change_rules(during)
        for attempt in range(_ATTEMPTS):
            self._note(name, target)
            activity = self._app.witness.begin(f"{name} of release {target}")
            try:
                await fleet.run(command, is_quiet=attempt > 1)
            except SchemaError as error:
                if _STALE_ROWS in str(error):
                    self._convert_again(error, target)
                    continue
                is_unreadable = "First correct these rows" in str(error)
                if "Correct the rows" not in str(error) and not is_unreadable:
                    raise
                rules = self._excluded_by(target) if is_unreadable else during.uncertain()
                self._note("failed steps", target)
                self._app.log.append(str(error))
                reason = Call(f"rows break a new rule: {error}", lambda db, rules=rules: bool(broken(db, rules)))
            else:
                assert not self._has_stale_rows, "the run has finished although a converted row was written"
                self._may_have_stale_rows = False
                return
            activity.event.steps.append((reason, True))
            self._app.witness.succeed(activity)
            if is_unreadable:
                self._note("files that need a stop", target)
                fleet.retired.update((rule.field, rule.value) for rule in rules)
            await self._repair(target, rules)
            self._may_have_stale_rows = True
        raise AssertionError(f"{name} keeps failing, although the rows are corrected")

    def _command(self, name: str, release: int, **options: Any) -> Command:
        method = getattr(self._app.repository.migrations(release), name)
        return self._witnessed(f"{name} of release {release}", method, jobs=self._draw_jobs(), **options)

    def _draw_jobs(self) -> int:
        return self._draw.choice([1, 1, 3])

    def _witnessed(self, title: str, method: Command, **options: Any) -> Command:
        options["batch"] = self._draw.choice([1, 2, 3, 8, 256])
        witness, job = self._app.witness, other_steps(f"{title} with {options}", self._app.schema)

        async def command(db: AsyncTransactionClient, **more: Any) -> None:
            with witness.following(witness.begin(job.source, job=job)):
                await method(db, **options, **more)

        return command

    # --- rows ---------------------------------------------------------------------------------------------------------

    async def _write_rows(self) -> None:
        """Give a command rows of this release, with values in all fields. The programs may have left none."""
        client = self._client(self._releases.whole_view(self.applied))
        for _ in range(_FRESH_ROWS):
            await self._retried(functools.partial(client.single, put(client.draw, client.draw.table())))

    async def _break_coming_rule(self, rules: Rules) -> None:
        """A scan that skips some rows passes only if few rows break its rule, and is noticed only if one does."""
        present = self._fleet.rules.is_certain
        coming = [rule for rule in rules.certain() if rule not in present and not isinstance(rule, Excluded)]
        if not coming or self._draw.chance(0.25):
            return
        await self._repair(self.applied, coming)
        client = self._client(self._releases.whole_view(self.applied, is_wide=True))
        if call := write_that_breaks(coming, client.draw):
            await self._retried(functools.partial(client.single, call))

    async def _retire_values(self) -> None:
        """Remove the values that a narrower class cannot read, before it is deployed."""
        if rules := self._excluded_by(self.applied):
            self._fleet.retired.update((rule.field, rule.value) for rule in rules)
            await self._repair(self.applied, rules)

    def _excluded_by(self, target: int) -> list[Rule]:
        coming = self._releases.rules(range(self.finished, target + 1)).uncertain()
        return [rule for rule in coming if isinstance(rule, Excluded) and rule not in self._fleet.rules.certain()]

    async def _repair(self, target: int, rules: list[Rule]) -> None:
        await self._fleet.drain()
        release = self.applied
        if target >= self._releases.first_migrated:
            release = [*await self._states(target), "pending"].index("pending") - 1
        view = self._releases.whole_view(release, is_wide=True)
        client = self._client(view)

        async def repair() -> None:
            stored = {}
            for name, table in view.schema.tables.items():
                rows = await client.program.run(all_of(Query(table)).source, self.db)
                stored[name] = {table.key_of(row): row for row in rows}
            for call in repairs(view, stored, rules):
                await client.single(call)

        await self._retried(repair)

    async def _settle(self, rules: Rules) -> None:
        """From now on, all rows must keep some rules."""
        self._fleet.change_rules(rules)
        ts = int(await self._retried(self.db.current_timestamp))
        event = self._app.witness.begin(f"after {self._app.log[-1]}").event
        event.steps.append((Call("broken rules", lambda db: broken(db, rules.certain())), []))
        event.window = ts, ts
        # A later release may drop a field before any program has read it.
        view = self._releases.whole_view(self.applied, is_wide=True).with_other_defaults()
        for table in view.schema.tables.values():
            await self._retried(functools.partial(self._client(view).single, all_of(Query(table))))

    async def _try_validator(self) -> None:
        view = self._releases.whole_view(self.finished)
        for table in () if view.class_head == MESSAGE else view.schema.tables.values():
            self._app.counts["reads with a new validator"] += 1
            await self._retried(
                functools.partial(self._client(view.with_validator()).single, read_with_validator(table))
            )

    async def _expect_stop(self, view: View) -> None:
        """A class with a dropped field gets an error, and never a default."""
        if not view.lacks_name_in(self._releases[self.applied]):
            return
        read = all_of(Query(self._draw.choice(list(view.schema.tables.values()))))
        with contextlib.suppress(SchemaError):
            await self._retried(functools.partial(self._client(view).single, read))
            raise AssertionError(f"the {view} still reads a field that is gone")
        self._note("stopped scripts", view.release)

    async def _states(self, release: int) -> list[str]:
        status = functools.partial(self._app.repository.migrations(release).status, self.db)
        files = await self._retried(status)
        # The first file may stand for several.
        states = [files[0].state] * (int(files[0].name[:4]) - 1) + [file.state for file in files]
        return ["finished"] * self._releases.first_migrated + states

    def _client(self, view: View) -> Client:
        return self._fleet.client(view, self.db, self._rt)

    async def _retried(self, call: Callable[[], Awaitable[T]]) -> T:
        while True:
            with contextlib.suppress(*self._app.expected_errors):
                return await call()
            await self._rt.sleep(0.1)


def _may_refuse(pending: list[Release]) -> bool:
    """Tell whether `apply` has a reason not to take a store through the pending releases at once."""
    for one, later in itertools.combinations(pending, 2):
        # Types and new indexes may follow each other on a field.
        is_harmless = {*one.changes, *later.changes} <= {"add_field", "change_type", "add_index", "add_unique_index"}
        if one.backfills or "adopt" in one.changes or (one.touched & later.touched and not is_harmless):
            return True
    return bool(pending[-1].backfills) and any("drop_field" in one.changes for one in pending)


def _outermost(words: set[str]) -> set[str]:
    return {word.partition(".")[0] for word in words}


def _may_skip_a_reader(done: list[Release], pending: list[Release]) -> bool:
    """Tell whether a drop comes with a release that may be the first to read the result of a finished backfill."""
    filled = [earlier.touched | one.touched for earlier, one in itertools.pairwise(done) if one.backfills]
    readers = [one for one, later in itertools.combinations(pending, 2) if "drop_field" in later.changes]
    # `apply` counts a step on a nested field as one on its whole record.
    return any(_outermost(reader.touched) & _outermost(fields) for reader in readers for fields in filled)
