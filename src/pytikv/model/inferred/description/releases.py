"""The releases that were admitted to a table, and the steps that were accepted for them. No I/O.

This is the member `releases` of the stored description. With it, a release that has run is never refused later.

Any fingerprint may change with the version of Python, whose bytecode shows what a function uses, and those of
annotations and settings with the versions of pydantic and SQLModel. These are called *tools* here. So a release is also
known by digests without such fingerprints.

The member `releases` of the description records the declarations that were admitted, and the changes that
you have reviewed with `pytikv table accept`. Clients and `accept` change only `releases`, and leave the rest of
the description as it is. `releases` is an object with these members:

* `known`: the last 64 declarations, in the order of their first use. The members of each item are listed below
* `adopted`: a copy of the `writers` in the catalog's `memory`, from before the first admitted release wrote. These
  declarations need no review
* `newest`, `reader`: classes that pytikv 0.3.0 has recorded. `newest` lists the last two classes that wrote, each with
  a `description`, and `reader` is the newest class that only read. Later versions of pytikv copy these classes into
  `facts`

Each item of `known` has these members:

* `digest` is the digest of the declaration's description.
* `code` is a digest of the same description that ignores the values of the settings and global variables that the
  class's code reads.
* `portable` is like `code`, but also ignores whatever depends on the versions of libraries.
* `shape` is a digest of the same description that ignores all fingerprints of code.
* `first` is the digest as pytikv 0.2.0 computes it.
* `tools` has the versions of the software on which the fingerprints depend, such as Python.
* `use` says whether the declaration has been used for `reads` or `writes`. It is empty if no use is recorded.
* `accepted` is a list of texts that record the reviews.

For each accepted step, `accepted` has two texts. One is the step's name alone, such as `status`. The other is the name
with the kind of change, such as `status DEFAULT_CHANGED`. pytikv 0.3.0 stores only the name. So if the list has the
plain name `status`, and no text that combines `status` with a kind, the review covers every kind of change to that
field.

The text `#facts` in `accepted` means that the declaration was first used with a pytikv later than 0.3.0. If a
declaration has only run with code that nobody has reviewed, its `use` is empty, and `accepted` has `reads in doubt` or
`writes in doubt` instead.

`accepted` can also contain the following texts about the code that runs when a row is read. These texts apply to every
declaration, and not only to the declaration in whose list they are stored:

* `code SOURCE HELPERS`: the code whose source and helpers have these digests is accepted
* `code SOURCE HELPERS VALUES`: the code needs no review as long as the settings and constants that it reads have the
  digest `VALUES`
* `code SOURCE in doubt`: the code has run without a review, so clients had to compare the records that they read with
  the stored rows
* `logic LOGIC SOURCE`: the digest of one piece of code without its messages, and the digest of its source
* `names SOURCE FIELD...`: the fields that are mentioned in the hooks of the table's class, such as `__post_init__`

A program that stores a new description removes `newest` and `reader`. If pytikv 0.2.0 or earlier stores a new
description, it drops the whole of `releases`. You may then have to run `accept` again for a release that `apply` has
never stored.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, NamedTuple

from pytikv.model.description.field_types import CODE
from pytikv.model.description.stored_form import Stored, decode, digest_of, encode, without_empty
from pytikv.model.description.value import Description
from pytikv.model.errors import SchemaError
from pytikv.model.inferred.description.fingerprint_parts import NOTHING, Parts
from pytikv.model.inferred.description.fingerprints import REVISION
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.storage.place import Place

READS: Final = "reads"
WRITES: Final = "writes"

_SINCE_FACTS: Final = "#facts"
"""Marks a release first used after pytikv 0.3.0. It is stored as an accepted name, because 0.3.0 preserves those."""
_MAX_RELEASES: Final = 64
_IN_DOUBT: Final = {use: f"{use} in doubt" for use in (READS, WRITES)}
"""For each use, the accepted name that is stored instead of it, so that pytikv 0.3.0 does not see a use in doubt."""
_LIBRARIES: Final = ("pydantic", "sqlmodel")

Fingerprints = Mapping[str, str]
Reduction = Callable[[Description], Description]


def tools() -> dict[str, str]:
    """Return the versions of what this program's fingerprints may depend on."""
    loaded = {name: str(getattr(sys.modules.get(name), "__version__", "")) for name in _LIBRARIES}
    return {"python": "{}.{}".format(*sys.version_info), "fingerprints": str(REVISION), **without_empty(loaded)}


def by_source(description: Description) -> Description:
    """Leave out the values that code reads. They may be settings, which differ between processes of one release."""
    return _with_part(description, lambda parts: parts.source)


def by_portable(description: Description) -> Description:
    """Like `by_source`, and also leave out what may depend on the version of a library."""
    return _with_part(description, lambda parts: parts.portable)


def first_digest(description: Description) -> str:
    """Return the digest that pytikv 0.2.0 has for the same declaration."""
    return digest_of(_with_part(description, lambda parts: parts.first))


def is_same_declaration(stored: Stored, declared: Description) -> bool:
    """Tell whether this version of pytikv or 0.2.0 has stored the description of a declaration."""
    if stored.is_of(declared) or stored.digest == first_digest(declared):
        return True
    # If `--tables` named a file, that version saw fewer helpers. Only the digests of their source can be repeated.
    of_file = digest_of(_with_part(declared, lambda parts: parts.first_of_file))
    of_module = digest_of(_with_part(declared, lambda parts: parts.first_source))
    return of_file != of_module and of_file == source_digest(stored.description)


def _with_part(description: Description, part: Callable[[Parts], str]) -> Description:
    def edit(code: Fingerprints) -> Fingerprints:
        chosen = {label: part(Parts.decode(one)) for label, one in code.items()}
        return {label: one for label, one in chosen.items() if one != NOTHING}

    return with_edited_code(description, edit)


def source_digest(description: Description) -> str:
    """Return a digest that is the same in all processes of one release."""
    return digest_of(by_source(description))


def by_labels(description: Description) -> Description:
    """Make all fingerprints compare equal, and keep what has one."""
    return with_edited_code(description, lambda code: dict.fromkeys(code, ""))


def with_edited_code(description: Description, edit: Callable[[Fingerprints], Fingerprints]) -> Description:
    """Return a description in which a function has replaced each group of fingerprints."""

    def edited(members: dict[str, Any]) -> dict[str, Any]:
        # The order of the members stays, since it counts in a digest.
        for word in members.keys() & {CODE, "x-field-code"}:
            members[word] = edit(members[word])
            if not members[word]:
                del members[word]
        return members

    held = json.loads(encode(description), object_hook=edited)
    held["code"] = edit(description.code)
    return described_by(held, description.place)


def described_by(held: Mapping[str, Any], place: Place) -> Description:
    """Decode a description that is a part of some other JSON. Raises SchemaError if it is damaged."""
    return decode(json.dumps(held).encode(), place).description


class Release(NamedTuple):
    """One declaration, as run with one set of tools."""

    digest: str
    """The digest of its description."""
    code: str
    """The digest without the values that its code reads."""
    portable: str
    """Like `code`, without what may depend on the version of a library."""
    shape: str
    """The digest without any code."""
    first: str
    """The digest that pytikv 0.2.0 has for it."""
    tools: Mapping[str, str]
    use: str = ""
    """READS or WRITES. Empty if it has not run yet."""
    accepted: tuple[str, ...] = ()
    """The names of its reviewed steps."""
    is_doubted: bool = False
    """Whether it has only run with its code in doubt; see `catalog.doubts`.

    pytikv 0.3.0 does not check the reads of such code, so the release must look unused to that version.
    """

    @staticmethod
    def of(description: Description) -> Release:
        """Return the release of this program that has a description."""
        forms = (
            description,
            by_source(description),
            by_portable(description),
            with_edited_code(description, lambda _: {}),
        )
        digest, code, portable, shape = map(digest_of, forms)
        return Release(digest, code, portable, shape, first_digest(description), tools())

    @staticmethod
    def decode(held: Mapping[str, Any]) -> Release:
        """Read an element of the member `known`."""
        digest, code, portable, shape, first = (held[name] for name in ("digest", "code", "portable", "shape", "first"))
        accepted = tuple(name for name in held["accepted"] if name not in _IN_DOUBT.values())
        use = held["use"] or next((use for use, mark in _IN_DOUBT.items() if mark in held["accepted"]), "")
        return Release(digest, code, portable, shape, first, dict(held["tools"]), use, accepted, use != held["use"])

    def encode(self) -> dict[str, Any]:
        """Return an element of the member `known`."""
        held = self._asdict()
        if held.pop("is_doubted") and self.use:
            held |= {"use": "", "accepted": (*self.accepted, _IN_DOUBT[self.use])}
        return held

    def has_python_of(self, other: Release) -> bool:
        """Tell whether two releases have the same Python and rules for fingerprints. Their libraries may differ."""
        return all(other.tools.get(name) == version for name, version in self.tools.items() if name not in _LIBRARIES)

    def has_tools_of(self, other: Release) -> bool:
        """Tell whether the fingerprints of the two can be compared. A process need not load each library."""
        return all(other.tools.get(name, version) == version for name, version in self.tools.items())


def _predecessors(
    alike: list[Release], has_same_tools: Callable[[Release], bool], digest: Callable[[Release], str]
) -> list[Release]:
    """Return the releases that may be the present one with other tools."""
    others = [one for one in alike if not has_same_tools(one)]
    before, now = set(map(digest, others)), set(map(digest, filter(has_same_tools, alike)))
    # Other tools may have changed each earlier fingerprint, unless one has stayed or all have their successor.
    return others if len(now) < len(before) and now.isdisjoint(before) else []


class Releases(NamedTuple):
    """All that is known about the admitted releases of one table."""

    known: tuple[Release, ...] = ()
    """In the order of their first use."""
    adopted: frozenset[str] = frozenset()
    """The digests of the descriptions that had written rows before the first admitted writer."""

    @staticmethod
    def of(stored: Stored) -> Releases:
        """Decode the member of a stored description. Raises SchemaError if it is damaged."""
        held, place = stored.releases, stored.description.place
        try:
            return Releases(tuple(map(Release.decode, held.get("known", ()))), frozenset(held.get("adopted", ())))
        except (ValueError, TypeError, LookupError, AttributeError) as error:
            raise SchemaError(f"table {place.name!r} has a damaged list of releases ({error!r})") from error

    def encode(self) -> dict[str, Any]:
        """Return the member to store."""
        return {"known": [one.encode() for one in self.known], "adopted": sorted(self.adopted)}

    def same_as(self, release: Release) -> list[Release]:
        """Return the known releases that have the declaration of this one."""
        if same := [one for one in self.known if one.code == release.code]:
            return same
        alike = [one for one in self.known if one.portable == release.portable]
        if same := _predecessors(alike, release.has_tools_of, lambda one: one.code):
            return same
        alike = [one for one in self.known if one.shape == release.shape]
        return _predecessors(alike, release.has_python_of, lambda one: one.portable)

    def accepted(self, release: Release) -> frozenset[str]:
        """Return the names of the steps that were reviewed for a release."""
        return frozenset(name for one in self.same_as(release) for name in one.accepted)

    def has_entry(self, release: Release) -> bool:
        """Tell whether the use of a release is noted, with its tools."""
        own = self._entry(release)
        return own is not None and bool(own.use)

    def predates_facts(self, release: Release) -> bool:
        """Tell whether pytikv 0.3.0 has admitted a release. That version allowed an admitted release any write."""
        return any(one.use and _SINCE_FACTS not in one.accepted for one in self.same_as(release))

    def has_run(self, release: Release, stored: Stored, memory: Memory) -> bool:
        """Tell whether a release has used the table or was applied."""
        digests = {release.digest}
        # The digest of pytikv 0.2.0 overlooks some helpers, so it stands only for the first known release that has it.
        if not any(one.use and one.first == release.first for one in self.known):
            digests.add(release.first)
        if not digests.isdisjoint((stored.digest, *stored.earlier, *self._adopted(memory))):
            return True
        return any(one.use for one in self.same_as(release))

    def is_replaced(self, release: Release, stored: Stored) -> bool:
        """Tell whether a release was once the applied one, and no longer is. If it runs again, that is a rollback."""
        digests = {release.digest, release.first, *(one.digest for one in self.same_as(release))}
        return stored.digest != release.digest and not digests.isdisjoint(stored.earlier)

    def comparable(self, before: Description, release: Release) -> Reduction:
        """Return the function that keeps those fingerprints of a description which a release can be compared with."""
        code = source_digest(before)
        runs = [one for one in self.known if one.code == code]
        if any(map(release.has_tools_of, runs)):
            return by_source
        # A description of pytikv 0.2.0 does not say which fingerprints are portable.
        portable = digest_of(by_portable(before))
        if any(one.portable == portable and release.has_python_of(one) for one in runs):
            return by_portable
        return by_labels

    def after_accepting(self, release: Release, names: Collection[str]) -> Releases:
        """Return the state in which some more steps of a release are reviewed."""
        own = self._entry(release)
        new = (own or release)._replace(accepted=tuple(sorted({*self.accepted(release), *names})))
        known = [new if one is own else one for one in self.known] if own else [*self.known, new]
        return self._replace(known=tuple(known[-_MAX_RELEASES:]))

    def after_use(self, release: Release, use: str, memory: Memory, *, is_doubted: bool = False) -> Releases:
        """Return the state after a release has been let in to read or to write."""
        own = self._entry(release)
        if own is not None and own.use in (use, WRITES):
            return self
        # With other helpers, settings or tools, the same release may have run without doubt.
        is_doubted = is_doubted and all(one.is_doubted for one in self.same_as(release) if one.use)
        marks = () if self.predates_facts(release) else (_SINCE_FACTS,)
        accepted = tuple(sorted(self.accepted(release).union(marks)))
        new = release._replace(use=use, accepted=accepted, is_doubted=is_doubted)
        known = [*(one for one in self.known if one is not own), new]
        return Releases(tuple(known[-_MAX_RELEASES:]), self._adopted(memory))

    def after_restore(self, replaced: Releases) -> Releases:
        """Return the releases of a restored table, with the reviews from the table that it has `replaced`.

        A release that is newer than the backup will be compared with the restored rows. So it keeps its own reviews,
        and also gets the reviews of the releases between the backup and itself.
        """
        restored, reviewed = self, set[str]()
        for release in replaced.known:
            if (own := self._entry(release)) is not None and own.use:
                continue
            if names := reviewed.union(release.accepted) - {_SINCE_FACTS}:
                restored = restored.after_accepting(release._replace(use=""), names)
            if release.use:
                reviewed.update(release.accepted)
        return restored

    def _entry(self, release: Release) -> Release | None:
        return next((one for one in self.known if one.code == release.code and one.has_tools_of(release)), None)

    def _adopted(self, memory: Memory) -> frozenset[str]:
        # Once an admitted release writes, strict=False cannot get a class past the review by writing with it.
        if any(one.use == WRITES for one in self.known):
            return self.adopted
        return self.adopted | memory.writers
