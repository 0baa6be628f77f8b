"""Decide whether a client must compare the records that it reads with their rows. No I/O.

It must do so while the code that its class runs in a read is *in doubt*: it is not the code that the rows were written
with, and nobody has accepted it. `rows.read_checks` does the comparing.

The store remembers code by *marks*: strings among the accepted names of the releases, which pytikv 0.3.0 preserves. A
mark contains digests of the code. If fingerprints cannot be compared with the stored ones, as on another version of
Python, the digests differ too, and the code counts as unknown.

A query never compares the rows that a wrong index makes it miss. So these changes need `accept` beforehand:

* the function of a partial index, an indexed property, or a validator of an indexed field. If the table has a partial
  index or an indexed property, all fields count as indexed;
* a hook such as `__post_init__` whose old or new code names an indexed field or iterates over all fields. An old hook
  counts as naming all fields unless pytikv 0.4.0 or later has admitted it. A program without the
  affected indexes may still read, and may write if it has none of the named fields;
* the removal of accepted code, before `migrate` has stored its results;
* both the validator and the serializer of a field, or the annotations or class of a field that a serializer stores.

They are detected only if the previous release was admitted on the same version of Python.

Rewording the message of a `raise`, an `assert` or a logging call needs no review, once the old wording has been applied
or was admitted as a writer by a pytikv after 0.4. A message that is passed to a helper counts as code.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.model.catalog.advice import migrations_or
from pytikv.model.description.matching import TOP, FieldMatch, Matching
from pytikv.model.description.stored_form import checksum
from pytikv.model.description.value import Description
from pytikv.model.inferred.description.changes import Change, Difference
from pytikv.model.inferred.description.class_types import reading_texts
from pytikv.model.inferred.description.fingerprint_parts import Fingerprint, Parts
from pytikv.model.inferred.description.read_code import (
    all_fingerprints,
    code_differences,
    field_of,
    has_other_factory,
    indexed_fields,
    other_factory,
    reading_code,
    recoded_fields,
    validated_fields,
)
from pytikv.model.inferred.description.releases import Fingerprints, with_edited_code
from pytikv.model.inferred.description.verdicts import is_accepted

_UNKNOWN: Final = Difference(
    Change.READING_CHANGED, "", "runs code that is not accepted, such as another helper, setting or version of Python"
)
_DROPPED: Final = (
    "no longer has the accepted code for {}, so rows would come back with the values from before it: first run pytikv "
    "table apply and migrate with the release that has the code"
)
_ANY_FIELD: Final = frozenset(
    {"vars", "fields", "asdict", "dir", "items", "keys", "model_fields", "model_fields_set", "model_dump"}
    | {"__dict__", "__annotations__", "__dataclass_fields__", "__slots__", "__struct_fields__"}
)
"""The names with which code gets at fields that it does not name."""


class Doubt(NamedTuple):
    """What reads must compare."""

    steps: Sequence[Difference]
    """The steps that are not accepted yet."""
    accepted_fields: Collection[str] = ()
    """The fields whose new code is accepted."""
    defaults: Collection[tuple[str, str]] = ()
    """The fields, as (record, stored name), that must still be read as their default if a row lacks them."""
    recomputed: Collection[tuple[str, str]] = ()
    """The fields, named likewise, whose default is now computed by other code."""
    has_same_validators: bool = False
    """Whether only the code of defaults is in doubt, so that stored values need no comparison."""
    timed: Collection[str] = ()
    """See `Code.timed`."""

    def steps_for(self, field: str) -> list[Difference]:
        """Return the steps whose code may have changed a field."""
        return [one for one in self.steps if field_of(one.name) in (field, "")] or list(self.steps)


class Code(NamedTuple):
    """The digests of the code that a declaration runs in a read."""

    source: str
    helpers: str
    """The digest of the methods that the code may reach through objects and base classes. A description lacks these."""
    values: str
    """The digest of the settings and other values that the code reads."""
    named: frozenset[str]
    """The fields that the hooks of the table's class may set, as far as the names in their code tell."""
    timed: frozenset[str]
    """The names of the fields, at any depth, that a hook may set from the present time."""

    @staticmethod
    def of(declared: Description, cls: type, timed: frozenset[str]) -> Code | None:
        """Return the digests for a declaration, or None if its class runs no code in a read."""
        if not (found := reading_code(declared)):
            return None
        texts = reading_texts(cls)
        words = set(re.findall(r"\w+", texts.get(cls, "")))
        named = declared.fields.keys() if words & _ANY_FIELD else declared.fields.keys() & words
        values = [parts.values for _, _, parts in found]
        helpers = _digest(sorted(texts.values()))
        return Code(_source_digest(declared), helpers, _digest(values), frozenset(named), timed)

    @property
    def names(self) -> str:
        """The mark that tells later releases about `named`."""
        return " ".join(["names", self.source, *sorted(self.named)])

    @property
    def doubted(self) -> str:
        """The mark of code that has run in doubt. Unmarked code would be mistaken for code admitted by pytikv 0.3.0."""
        return f"code {self.source} in doubt"

    @property
    def accepted(self) -> str:
        """The mark of reviewed code. It holds with any settings, since the processes of a release may differ."""
        return f"code {self.source} {self.helpers}"

    @property
    def original(self) -> str:
        """The mark of code that needed no review."""
        return f"{self.accepted} {self.values}"


class Past(NamedTuple):
    """What the store knows of the code that has used a table."""

    marks: Collection[str]
    """The accepted names of all releases."""
    accepted: Collection[str]
    """The accepted names of the declaration's own release."""
    before: Description
    """The class that the declaration follows."""
    has_run: bool
    """Whether exactly this declaration has used the table, or was applied."""
    filled: Collection[tuple[str, str]]
    """The fields that every row stores, as (record, stored name)."""
    unstored: Collection[str]
    """The fields whose stored values may differ from what programs read, because accepted code changes them."""
    reworded: Mapping[str, str] = {}
    """The code that has had several wordings; see `rewordings`."""


def judge(code: Code, declared: Description, past: Past) -> tuple[str, Doubt | None]:
    """Return the mark to store when a declaration is used, and what its reads must compare."""
    for mark in (code.accepted, code.original):
        if mark in past.marks:
            return mark, None
    if _is_trusted(code.source, past):
        return code.doubted, Doubt([_UNKNOWN], timed=code.timed)
    # Reworded code stays in doubt, since its settings may differ. But it inherits a review that lets it change values.
    reworded = past.reworded if past.unstored else {}
    matching = Matching(without_wording(past.before, reworded), without_wording(declared, reworded))
    factories = [one for one in matching.fields if has_other_factory(one) and _place(one) not in past.filled]
    has_same_validators = _has_same_validators(matching, past)
    if code.doubted not in past.marks and (past.has_run or (has_same_validators and not factories)):
        # After a review, the code may change values on purpose. The mark then omits the settings, so that a process
        # with other settings does not raise errors for those rows.
        had_review = any(" " not in name for name in past.marks)
        return (code.accepted if had_review else code.original), None

    of_code = list(code_differences(matching))
    steps = [*of_code, *map(other_factory, factories)] or [_UNKNOWN]
    waiting = [one for one in steps if not is_accepted(one, past.accepted)]
    if not waiting:
        return code.accepted, None
    accepted_fields = {field_of(one.name) for one in steps} - {field_of(one.name) for one in waiting}
    defaults = set(map(_place, matching.fields if of_code else ()))
    recomputed = set(map(_place, factories))
    is_of_defaults = has_same_validators and bool(factories)
    return code.doubted, Doubt(waiting, accepted_fields, defaults, recomputed, is_of_defaults, code.timed)


def _place(field: FieldMatch) -> tuple[str, str]:
    return field.record.new_name, field.new.stored_name


def spares_indexes(code: Code | None, declared: Description, past: Past) -> bool:
    """Tell whether neither the declaration's hooks nor those of the class before name an indexed field.

    No read can check what a hook does to index entries, because a query never reads the rows that it misses.
    """
    named, before = set(code.named if code else ()), _named_before(past)
    # A class that has none of the fields which a hook uses cannot change what the hook computes.
    if not before.isdisjoint(old.name for old, _ in Matching(past.before, declared).top.pairs):
        named |= before
    return named.isdisjoint(indexed_fields(past.before, declared))


def hook_owners(declared: Description, past: Past, stored: Description) -> list[Past]:
    """Return a `Past` for each earlier class whose hooks must be compared with the declaration's hooks.

    These are the class that it follows, and the applied class if only that one has some of the declaration's fields.
    """
    applied, before = ({new.name for _, new in Matching(one, declared).top.pairs} for one in (stored, past.before))
    return [past, past._replace(before=stored)] if applied - before else [past]


def spares_queries(code: Code | None, declared: Description, past: Past) -> bool:
    """Like `spares_indexes`, but only for the declaration's own indexes.

    If this is true, its queries are right, and only its writes can harm the indexes of other classes.
    """
    before = _named_before(past)
    named = {new.name for old, new in Matching(past.before, declared).top.pairs if old.name in before}
    return named.union(code.named if code else ()).isdisjoint(indexed_fields(declared))


def _named_before(past: Past) -> set[str]:
    """Return `Code.named` for the class `past.before`. If no mark has those names, return all its fields."""
    if not any(name == TOP for name, _, _ in reading_code(past.before)):
        return set()
    head = ["names", _source_digest(past.before)]
    noted = [words[2:] for words in map(str.split, past.marks) if words[:2] == head]
    return set[str]().union(*noted) if noted else set(past.before.fields)


def coded_fields(code: Code | None, declared: Description) -> set[str]:
    """Return the fields whose values the code of a declaration may change in a read."""
    return set() if code is None else validated_fields(declared) | code.named


def recoded_by(steps: Collection[Difference], code: Code | None, declared: Description) -> set[str]:
    """Return the fields that may be read with other values than they store, once some steps are accepted."""
    fields = {field_of(one.name) for one in steps if one.change in (Change.READING_CHANGED, Change.CODE_CHANGED)}
    return {name for name in coded_fields(code, declared) if name in fields or TOP in fields}


def dropped_code(code: Code | None, declared: Description, past: Past, listed: list[Difference]) -> list[Difference]:
    """Return the steps that remove accepted code whose results no migration has stored, unless they are `listed`.

    A read cannot detect such a step: the record now equals the stored row, though programs used to read other values.
    """
    if not past.unstored or past.has_run:
        return []
    matching, coded = Matching(past.before, declared), coded_fields(code, declared)
    before = (validated_fields(past.before) | _named_before(past)).intersection(past.unstored)
    dropped = sorted(new.name for old, new in matching.top.pairs if old.name in before and new.name not in coded)
    steps = {one.name: field_of(one.name) for one in code_differences(matching)}
    known = {one.name for one in listed if one.change in (Change.READING_CHANGED, Change.CODE_CHANGED)}
    return [
        Difference(Change.CODE_CHANGED, name, _DROPPED.format(field or ", ".join(dropped)))
        for name, field in steps.items()
        if dropped and field in (TOP, *dropped) and name not in known
    ]


def _digest(value: object) -> str:
    return checksum(ascii(value).encode())


def _source_digest(description: Description) -> str:
    return _digest([(name, label, parts.source) for name, label, parts in reading_code(description)])


def _is_trusted(source: str, past: Past) -> bool:
    """Tell whether code with this source has been trusted, with whatever helpers and settings."""
    return any(mark.startswith(f"code {source} ") and not mark.endswith(" in doubt") for mark in past.marks)


def _has_same_validators(matching: Matching, past: Past) -> bool:
    """Tell whether a declaration reads its fields with the same code as `past.before`, and that code is trusted."""
    source = _source_digest(past.before)
    if f"code {source} in doubt" in past.marks and not _is_trusted(source, past):
        return False
    pythons = {parts.source.rpartition(":")[0] for _, _, parts in reading_code(past.before)}
    return pythons <= {"", sys.implementation.cache_tag} and not recoded_fields(matching, when_read=True)


def logic_marks(declared: Description) -> set[str]:
    """Return a mark for each fingerprint of this program's declaration, with the digest of the code's logic."""
    known = [one for one in all_fingerprints(declared) if isinstance(one, Fingerprint) and one.logic]
    return {f"logic {one.logic} {Parts.decode(one).source}" for one in known}


def rewordings(marks: Collection[str]) -> dict[str, str]:
    """Map the digests of the sources that share their logic with another source to the digest of that logic."""
    sources: dict[str, set[str]] = {}
    for words in map(str.split, sorted(marks)):
        if len(words) == 3 and words[0] == "logic":
            sources.setdefault(words[1], set()).add(words[2])
    return {source: logic for logic, alike in sources.items() if len(alike) > 1 for source in alike}


def without_wording(description: Description, reworded: Mapping[str, str]) -> Description:
    """Return a description whose fingerprints are the same for all wordings of the code."""

    def edit(code: Fingerprints) -> Fingerprints:
        return {label: reworded.get(Parts.decode(one).source, one) for label, one in code.items()}

    return with_edited_code(description, edit) if reworded else description


# --- advice -----------------------------------------------------------------------------------------------------------

_OF_CODE: Final = frozenset(
    {Change.READING_CHANGED, Change.CODE_CHANGED, Change.VALIDATOR_CHANGED, Change.FACTORY_CHANGED}
)
"""A migration file does not record a class's code, so migrations would end the refusal and repair nothing."""


def way_to_accept(table: str, cls: type, changes: Sequence[Difference]) -> str:
    """Return a clause that says how to go on with changes that are right."""
    subjects = dict.fromkeys(f"{table}.{one.name}" if one.name else table for one in changes)
    accept = f"run: pytikv table accept {' '.join(subjects)} --tables MODULE"
    return accept if any(one.change in _OF_CODE for one in changes) else migrations_or(accept)
