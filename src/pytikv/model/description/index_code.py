"""Find the indexes whose entries two releases may compute differently, by the fingerprints of their code. No I/O."""

from __future__ import annotations

from pytikv.model.description.field_types import CODE
from pytikv.model.description.fingerprint_parts import changed_labels
from pytikv.model.description.matching import TOP, Matching
from pytikv.model.description.value import Description


def changed_index_code(stored: Description, declared: Description) -> list[str]:
    """Return the indexes whose condition or property differs, or in which a property and a field replace each other."""
    changed = set(changed_labels(stored.code, declared.code)) & stored.code.keys() & declared.code.keys()
    return [
        name
        for name in sorted(stored.indexes.keys() & declared.indexes.keys())
        if f"index {name}" in changed or _computed_parts(stored, name) != _computed_parts(declared, name)
    ]


def _computed_parts(description: Description, index: str) -> list[int]:
    return [at for at, part in enumerate(description.indexes[index].parts) if part.field not in description.fields]


def recoded_indexes(matching: Matching) -> frozenset[str]:
    """Like `changed_index_code`, and also the indexes whose values pass through a validator that differs."""
    stored, declared = matching.stored, matching.declared
    found = set(changed_index_code(stored, declared))
    fields = _recoded_fields(matching)
    if not fields:
        return frozenset(found)

    # A release also maintains the plain indexes that only the other one declares.
    for name, index in {**stored.indexes, **declared.indexes}.items():
        used = {*(part.field for part in index.parts), *index.covering}
        may_read_any = index.is_partial or not used <= declared.fields.keys()
        if may_read_any or fields & {TOP, *used}:
            found.add(name)
    return frozenset(found)


def _recoded_fields(matching: Matching) -> set[str]:
    """Return the fields of the table's class within which other code runs. `TOP` stands for the class itself."""
    if not matching.stored.has_meanings:
        return set()
    found = set()
    for record in matching.records:
        if changed_labels(record.old.get(CODE, {}), record.new.get(CODE, {})):
            found.add(record.path[0] if record.path else TOP)
    for field in matching.fields:
        of_types = [(old.get(CODE, {}), new.get(CODE, {})) for old, new in field.arms]
        if any(changed_labels(*pair) for pair in [(field.old.validators, field.new.validators), *of_types]):
            found.add(field.path[0])
    return found
