"""Find the indexes whose entries two releases may compute differently, by the fingerprints of their code. No I/O."""

from __future__ import annotations

from pytikv.model.description.matching import TOP, Matching
from pytikv.model.description.value import Description
from pytikv.model.inferred.description.fingerprint_parts import changed_labels
from pytikv.model.inferred.description.read_code import recoded_fields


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
    fields = recoded_fields(matching)
    if not fields:
        return frozenset(found)

    # A release also maintains the plain indexes that only the other one declares.
    for name, index in {**stored.indexes, **declared.indexes}.items():
        used = {*(part.field for part in index.parts), *index.covering}
        may_read_any = index.is_partial or not used <= declared.fields.keys()
        if may_read_any or fields & {TOP, *used}:
            found.add(name)
    return frozenset(found)
