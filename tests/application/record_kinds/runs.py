"""The kind `records` of `make sim`: run a seed's steps on all variants, and report each difference as a program."""

import contextlib
import dataclasses
import functools
import hashlib
import json
import logging
import re
import sys
import traceback
import types
import warnings
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple
from unittest import mock

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model import CheckViolation, RowExists, SchemaError, UniqueViolation
from pytikv.model.storage import registry
from tests.application.record_kinds import prelude, programs
from tests.application.record_kinds.conditions import draw_rules
from tests.application.record_kinds.fields import Draw, Type, list_of, spelled
from tests.application.record_kinds.limits import KEY_FORMATS, KINDS, Variant
from tests.application.record_kinds.reference import Inapplicable, Model, Refused, Row, Rule
from tests.application.record_kinds.results import canonical, plain
from tests.application.record_kinds.steps import Step, draw_steps
from tests.simulation.simulated import Outcome, SimulationOptions

STEPS = 60
_SHOWN_FINDINGS = 2
_SHOWN_FRAMES = 4
_MODULE = "program_of_the_seed"
_ALL_ROWS = "table.select().allow_scan().all(db)"


class Case(NamedTuple):
    """All that is needed to repeat one step. A case without a step is about the declaration."""

    row: Type
    rules: list[Rule]
    variant: Variant
    stored: list[Row]
    step: Step | None

    def program(self) -> str:
        source = programs.classes_source(self.row, self.variant) + programs.table_source(self.rules, self.variant)
        source += "db = new_database()\ncommand(db, table, 'store-schema')\n"
        source += "".join(f"table.put(db, {spelled(self.row, row)})\n" for row in self.stored)
        if not self.variant.has_class:
            source += programs.reflection_source(self.row, self.variant)
        if self.step is not None:
            source += f"print({self.step.source})\n" + f"print({_ALL_ROWS})\n" * self.step.writes
        return source


class Finding(NamedTuple):
    case: Case
    verdict: str
    """"wrong" for a wrong result or wrong rows without an error, "refused" for a false refusal, or "crashed"."""
    expected: str
    found: str

    def describe(self) -> str:
        lines = f"{self.verdict}: {self.case.variant}\nexpected: {self.expected}\nfound:    {self.found}".splitlines()
        return self.case.program() + "".join(f"# {line}\n" for line in lines)


@dataclasses.dataclass(frozen=True, slots=True)
class RecordsOutcome(Outcome):
    findings: list[Finding]
    steps: list[Step]
    figures: dict[str, int]

    def counts(self) -> dict[str, int]:
        return self.figures

    def history_lines(self) -> Iterator[str]:
        return (json.dumps([step.name, step.source]) for step in self.steps)

    def judgement(self) -> str:
        return f"{len(self.findings)} results differ from the reference model" if self.findings else ""

    def describe(self) -> str:
        if not self.findings:
            return f"seed {self.seed}: {self.figures['compared']} results agree"
        # Most findings of a seed are the same step in several variants.
        first_of_steps = {id(one.case.step): one for one in reversed(self.findings)}
        shown = [shrunk(one).describe() for one in list(first_of_steps.values())[::-1][:_SHOWN_FINDINGS]]
        return "\n".join([f"seed {self.seed}: {self.judgement()}", *shown])


def run_records(seed: int, steps: int = STEPS, kinds: Sequence[str] = KINDS) -> RecordsOutcome:
    """Run one seed. Its findings are in the outcome."""
    draw = Draw(seed)
    rules, codec = draw_rules(draw), draw.choice(["json", "json", "msgpack"])
    drawn = draw_steps(draw, rules, steps)
    has_other_classes = draw.chance(0.3)
    findings, figures = [], Counter[str]()
    for kind in kinds:
        for keys in KEY_FORMATS:
            variant = Variant(kind, keys, "protobuf" if kind == "protobuf" else codec, has_other_classes)
            with _session(draw.row, variant) as session:
                session.run(rules, drawn)
            findings += session.findings
            figures += session.figures
    figures.update(f"{one.verdict} for {one.case.variant.name}" for one in findings)
    digest = hashlib.sha256("".join(step.source for step in drawn).encode()).hexdigest()[:16]
    options = SimulationOptions(clients=1)
    return RecordsOutcome(seed, options, digest, 0.0, {}, None, findings, drawn, dict(figures))


# --- one variant ------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def _session(row: Type, variant: Variant) -> Iterator[_Session]:
    """Give a variant its own module and store, as if it had its own process."""
    module = sys.modules[_MODULE] = types.ModuleType(_MODULE)
    with contextlib.ExitStack() as stack:
        stack.callback(sys.modules.pop, _MODULE)
        stack.callback(registry._registered.clear)
        stack.enter_context(warnings.catch_warnings(action="error"))
        # Loads log the rows that they skip.
        stack.enter_context(mock.patch.object(logging.Logger, "isEnabledFor", return_value=False))
        stack.enter_context(prelude.quick_watches())
        yield _Session(row, variant, vars(module), stack)


@functools.lru_cache(512)
def _compiled(source: str, mode: str) -> types.CodeType:
    return compile(source, "<generated>", mode, dont_inherit=True)


class _Session:
    """Runs steps on the table of one kind and key format, with its class and without it."""

    def __init__(self, row: Type, variant: Variant, names: dict[str, Any], stack: contextlib.ExitStack) -> None:
        self.model = Model(row, variant)
        self.findings: list[Finding] = []
        self.figures: Counter[str] = Counter()
        self._variant = variant
        self._names = names
        self._reflected_names: dict[str, Any] = {}
        self._stack = stack
        exec(_compiled(programs.classes_source(row, variant), "exec"), names)

    def run(self, rules: list[Rule], steps: list[Step]) -> None:
        self.declare(rules)
        for step in steps:
            if finding := self.compare(step, self._variant):
                self.findings.append(finding)
                if step.writes and not self.restore(list(self.model.stored.values())):
                    return
            if not step.needs_class and (finding := self.compare(step, self._variant.reflected)):
                self.findings.append(finding)

    def declare(self, rules: list[Rule]) -> None:
        """Create the table with the rules that the variant can have, and check that it refuses the other ones."""
        model = self.model
        for rule in rules:
            try:
                model.declare(rule)
            except Refused as refusal:
                self._try_rules([rule], refusal)
        if not self._try_rules(model.rules, None, is_reported=False):
            model.rules = [rule for rule in model.rules if self._try_rules([rule], None)]
            self._create(model.rules)
        self._reflected_names = dict(self._names)
        exec(_compiled(programs.reflection_source(model.row, self._variant), "exec"), self._reflected_names)

    def _create(self, rules: list[Rule]) -> None:
        registry._registered.clear()
        exec(_compiled(programs.table_source(rules, self._variant), "exec"), self._names)
        self._names["db"] = self._stack.enter_context(prelude.new_database())
        prelude.command(self._names["db"], self._names["table"], "store-schema")

    def _try_rules(self, rules: list[Rule], refusal: Refused | None, *, is_reported: bool = True) -> bool:
        """Return True if pytikv accepts the rules. `refusal` says why it should not."""
        self._count(self._variant)
        case = Case(self.model.row, rules, self._variant, [], None)
        try:
            self._create(rules)
        except Exception as error:
            if is_reported and (refusal is None or not _class_of(error)):
                self.findings.append(_finding_of_error(case, "a table", error))
            return False
        if refusal is not None:
            self.findings.append(Finding(case, "wrong", f"an error because of {refusal}", "a table"))
        return True

    def _count(self, variant: Variant) -> None:
        self.figures.update(("compared", f"results of {variant.name}"))

    def restore(self, rows: list[Row]) -> bool:
        """Give the table and the model these rows. Return False if the table refuses them."""
        self.model.stored = {row["id"]: row for row in rows}
        source = f"table.truncate(db), table.put_many(db, {spelled(list_of(self.model.row), rows)})"
        try:
            eval(source, self._names)
        except Exception:
            return False
        return True

    def compare(self, step: Step, variant: Variant) -> Finding | None:
        """Run a step on the model and on the table."""
        model = self.model
        model.variant, before = variant, model.stored
        refusal = expected = None
        try:
            expected = step.meaning(model)
        except Inapplicable:
            model.stored = before
            return None
        except Refused as error:
            refusal = error
        self._count(variant)
        case = Case(model.row, model.rules, variant, list(before.values()), step)
        wanted = f"an error because of: {refusal}" if refusal else _text(expected, is_ordered=step.is_ordered)
        try:
            result = eval(_compiled(step.source, "eval"), self._names if variant.has_class else self._reflected_names)
        except Exception as error:
            is_command = isinstance(error, prelude.CommandFailed)
            if refusal is None or not (is_command or _class_of(error) in refusal.errors):
                return _finding_of_error(case, wanted, error)
            self.figures["refused as expected"] += 1
        else:
            found = _text_of_result(step.result(model.row), result, step)
            if found != wanted:
                return Finding(case, "wrong", wanted, found)
        return self._compare_rows(case) if step.writes else None

    def _compare_rows(self, case: Case) -> Finding | None:
        wanted = {canonical(row) for row in self.model.stored.values()}
        try:
            rows = plain(list_of(case.row), eval(_compiled(_ALL_ROWS, "eval"), self._names))
        except Exception as error:
            return _finding_of_error(case, "readable rows", error)
        found = set(map(canonical, rows))
        if found == wanted:
            return None
        texts = (f"rows with [{', '.join(sorted(one))}]" for one in (wanted - found, found - wanted))
        return Finding(case, "wrong", *texts)


def _text(value: Any, *, is_ordered: bool) -> str:
    return canonical(value) if is_ordered else "[" + ", ".join(sorted(map(canonical, value))) + "]"


def _text_of_result(type_: Type, result: Any, step: Step) -> str:
    try:
        return _text(plain(type_, result, is_computed=step.is_computed), is_ordered=step.is_ordered)
    except TypeError, KeyError, AttributeError, ValueError:
        return f"a result of another shape: {result!r}"


def _class_of(error: Exception) -> str:
    """Return the name that `Refused` has for an error, or an empty string if it is no orderly refusal."""
    if isinstance(error, (CheckViolation, UniqueViolation, RowExists)):
        return type(error).__name__
    return "misfit" if isinstance(error, (InvalidArgument, WrongType, SchemaError, prelude.CommandFailed)) else ""


def _finding_of_error(case: Case, expected: str, error: Exception) -> Finding:
    if _class_of(error) or type(error).__module__.startswith("pytikv"):
        return Finding(case, "refused", expected, f"{type(error).__name__}: {error}")
    frames = traceback.format_tb(error.__traceback__, limit=-_SHOWN_FRAMES)
    return Finding(case, "crashed", expected, f"{type(error).__name__}: {error}\n{''.join(frames)}")


# --- shrinking --------------------------------------------------------------------------------------------------------


def shrunk(finding: Finding) -> Finding:
    """Remove the rules, rows and fields without which the step still has a finding of the same sort."""
    is_smaller = True
    while is_smaller:
        is_smaller = False
        for case in _smaller_cases(finding.case):
            again = _repeated(case)
            if again is not None and _sort_of(again) == _sort_of(finding):
                finding, is_smaller = again, True
                break
    return finding


def _sort_of(finding: Finding) -> tuple[str, str, bool]:
    error = "" if finding.verdict == "wrong" else finding.found.partition(":")[0]
    return finding.verdict, error, finding.expected.startswith("an error")


def _smaller_cases(case: Case) -> Iterator[Case]:
    if case.step is not None:
        yield from (case._replace(rules=rules) for rules in _sublists(case.rules))
        yield from (case._replace(stored=rows) for rows in _sublists(case.stored))
    sources = " ".join(one.source for one in [*case.rules, *filter(None, [case.step])])
    unused = [name for name in case.row.fields if name != "id" and not re.search(rf"\b{name}\b", sources)]
    for kept in _sublists(unused):
        fields = {name: one for name, one in case.row.fields.items() if name in kept or name not in unused}
        stored = [{name: row[name] for name in fields} for row in case.stored]
        yield case._replace(row=dataclasses.replace(case.row, fields=fields), stored=stored)


def _sublists[T](items: list[T]) -> Iterator[list[T]]:
    """Yield shorter lists, the shortest first."""
    if items:
        yield []
    if len(items) > 2:
        yield from ([item] for item in items)
    if len(items) > 1:
        yield from (items[:at] + items[at + 1 :] for at in range(len(items)))


def _repeated(case: Case) -> Finding | None:
    with _session(case.row, dataclasses.replace(case.variant, has_class=True)) as session:
        session.declare(case.rules)
        if case.step is None:
            return next(iter(session.findings), None)
        return session.compare(case.step, case.variant) if session.restore(case.stored) else None
