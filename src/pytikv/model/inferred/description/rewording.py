"""Recognize code that differs from that of an earlier release only in the wording of its messages. No I/O.

For each fingerprint, a strict client stores a mark (see `catalog.doubts`) with the digest of the code's logic.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from pytikv.model.description.value import Description
from pytikv.model.inferred.description.fingerprint_parts import Fingerprint, Parts
from pytikv.model.inferred.description.read_code import all_fingerprints
from pytikv.model.inferred.description.releases import Fingerprints, with_edited_code


def logic_marks(declared: Description) -> set[str]:
    """Return the marks for a declaration of this program."""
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
