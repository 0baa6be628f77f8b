"""Encode and decode a table's catalog row, which has the states of its indexes and foreign keys. No I/O.

    missing --build_index--> building --all rows seen--> ready
       ^                        |                          |
       +------- leaving <-------+--------------------------+    drop_index, or a failed build

Readers use only indexes that are `ready`. Writers maintain all that are *live*: building, ready or leaving. A process
that changes a state waits for a lease (see `leases`) before the next change, so no two processes are ever two states
apart.

The fact that no row is older than a version of the class is tracked like an index, under the name `version_mark(n)`.
pytikv 0.6 and earlier build such marks. They also write `outdated`, `upgraded`, `noted`, `description`, `memory` and
`facts`. This version reads these members (`binding.automatic`), and preserves them until the table's first migration is
finished, because a process of an earlier version may still rely on them.

docs/reference/table-format.md describes the stored JSON.
"""

import dataclasses
import json
from collections.abc import Callable, Iterable
from typing import Any, Final

from pytikv.errors import StorageError
from pytikv.model.schema.catalog.index_forms import IndexForm
from pytikv.model.schema.catalog.links import Link, decode_location, encode_location
from pytikv.model.schema.definition.stored_description import without_empty
from pytikv.model.storage.location import TableLocation

READY: Final = "ready"
BUILDING: Final = "building"
LEAVING: Final = "leaving"
MISSING: Final = "missing"
_OPTIONAL: Final = ("began", "outdated", "upgraded", "renamed", "noted", "foreign")
"""The dict members that are stored unchanged, and omitted if they are empty."""
MAX_WRITERS: Final = 8
"""The most writers that earlier versions list in `memory`. A full list may therefore be incomplete."""
_OF_ALL_ROWS: Final = frozenset({"lacking", "filling"})
"""The members of `facts` that are true only while every writer updates them."""
_PROTOBUF_SCHEMA: Final = "protobuf_schema"
"""The member with the schema digest of a protobuf table, until the first `finish` locks out earlier versions.

pytikv 0.5 and 0.6 refuse a protobuf class if the member `schema` is set. They ignore and preserve this member.
"""
_SEAL: Final = "sealed"
"""A member of `memory` with the digest of the description that the facts refer to.

Earlier versions of pytikv do not update the facts. They drop this member when they record a writer, so its absence
shows that the facts may be incomplete.
"""
_DAMAGED: Final = (
    "the catalog row of a table is damaged. A program has probably overwritten it with a key of its own that begins "
    "with the table's name, such as pack((NAME, 2)). Give such keys another prefix, and restore the table from a backup"
)


def version_mark(version: int) -> str:
    """Return the name of the mark which says that no row is older than `version`. No index can have this name."""
    return f"@{version}"


def marked_version(name: str) -> int:
    """Return the version in the name of a version mark, or 0 if `name` is the name of an index."""
    return int(name[1:]) if name.startswith("@") else 0


@dataclasses.dataclass(slots=True)
class CatalogRow:
    """The decoded row.

    Attributes:
        indexes: The states of indexes and version marks.
        work: The positions of unfinished scans, as earlier versions store them.
        since: A timestamp at which an index was complete. Older snapshots cannot use the index.
        rows: The form of the rows, or empty if unknown.
        forms: The form of each index's entries.
        began: When an index began building or leaving. A build compares it to detect a reset.
        outdated: Why a writer could not maintain an index.
        upgraded: The version whose upgrade was seen to change the entries of an index.
        renamed: The old names that a release has declared, each with the stored name that replaced it.
        noted: The versions below which writers of earlier versions leave notes, each with the timestamp from which on
            all of them do, or 0 if that is not known yet.
        foreign: The indexes whose text keys belong to the table that this one is a copy of, each with its name.
        description: The digest of the stored description (see `stored_description`), or empty.
        stored_memory: What earlier versions have recorded of the table's classes, as JSON.
        links: The references to parents. In a copy that an earlier version has made, they are the original's.
        children: The tables that have links to this one.
        original: The name of the table that this one was restored from, until a migration stores a link for it.
        unknown: Members that a later release wrote.
        stored_facts: What earlier versions knew of the contents of the rows, as JSON.
        schema: The digest of the stored schema (see `stored_schema`). Empty until the first write.
        lockout: The style of the table's keys, if earlier versions of pytikv are shut out; see `lock_out`.
        is_protobuf: Whether that schema is of protobuf messages; see `_PROTOBUF_SCHEMA`.
        is_automatic: Whether a write has stored the schema, and no migration owns the table yet.
        new_fields: The stored names of fields that writers with an older lease may not know. Their `put` would erase
            these fields, so a writer of one first waits for a lease, and then empties the list.
        closed: Why applications must refuse the table; see `closed_tables`.
    """

    indexes: dict[str, str]
    work: dict[str, bytes]
    since: dict[str, int] = dataclasses.field(default_factory=dict)
    rows: IndexForm = dataclasses.field(default_factory=dict)
    forms: dict[str, IndexForm] = dataclasses.field(default_factory=dict)
    began: dict[str, int] = dataclasses.field(default_factory=dict)
    outdated: dict[str, str] = dataclasses.field(default_factory=dict)
    upgraded: dict[str, int] = dataclasses.field(default_factory=dict)
    renamed: dict[str, str] = dataclasses.field(default_factory=dict)
    noted: dict[str, int] = dataclasses.field(default_factory=dict)
    foreign: dict[str, str] = dataclasses.field(default_factory=dict)
    description: str = ""
    stored_memory: dict[str, Any] = dataclasses.field(default_factory=dict)
    links: list[Link] = dataclasses.field(default_factory=list)
    children: set[TableLocation] = dataclasses.field(default_factory=set)
    original: str = ""
    unknown: dict[str, Any] = dataclasses.field(default_factory=dict)
    stored_facts: dict[str, Any] = dataclasses.field(default_factory=dict)
    schema: str = ""
    lockout: str = ""
    closed: str = ""
    is_protobuf: bool = dataclasses.field(default=False, compare=False)
    is_automatic: bool = False
    new_fields: list[str] = dataclasses.field(default_factory=list)

    @staticmethod
    def decode(value: bytes | None) -> CatalogRow:
        """Decode a stored value. None gives an empty row. Raises StorageError if the value is no catalog row."""
        try:
            held = json.loads(value) if value else {}
            if not value or "indexes" in held or held == {"dropped": True}:
                return CatalogRow._of(held)
        except (ValueError, TypeError, LookupError, AttributeError) as error:
            raise StorageError(_DAMAGED) from error
        raise StorageError(_DAMAGED)

    @staticmethod
    def _of(held: Any) -> CatalogRow:
        lockout = unlock(held)
        marks = {version_mark(int(version)): state for version, state in held.pop("versions", {}).items()}
        indexes = held.pop("indexes", {}) | marks
        work = {name: bytes.fromhex(at) for name, at in held.pop("work", {}).items()}
        others = {name: held.pop(name, {}) for name in ("since", "rows", "forms", *_OPTIONAL)}
        description, memory, facts = held.pop("description", ""), held.pop("memory", {}), held.pop("facts", {})
        # An earlier version may have written rows without updating the facts. Any row may lack any field then.
        if memory.pop(_SEAL, None) != description or len(memory.get("writers", ())) >= MAX_WRITERS:
            facts = {name: fact for name, fact in facts.items() if name not in _OF_ALL_ROWS}
        others.update(stored_memory=memory, stored_facts=facts)
        others["links"] = list(map(Link.decode, held.pop("links", ())))
        others["children"] = set(map(decode_location, held.pop("children", ())))
        others["closed"] = held.pop("closed", "")
        others["is_automatic"] = held.pop("automatic", False)
        others["new_fields"] = held.pop("new_fields", [])
        others["original"] = held.pop("original", "")
        others["is_protobuf"] = _PROTOBUF_SCHEMA in held and "schema" not in held
        others["schema"] = held.pop("schema", held.pop(_PROTOBUF_SCHEMA, ""))
        return CatalogRow(indexes, work, **others, description=description, lockout=lockout, unknown=held)

    def encode(self) -> bytes:
        """Return the value to store."""
        states = sorted(self.indexes.items())
        held: dict[str, Any] = {
            "indexes": dict(sorted(self.index_states.items())),
            "since": dict(sorted(self.since.items())),
            "work": {name: at.hex() for name, at in sorted(self.work.items())},
            "rows": self.rows,
            "forms": self.forms,
        }
        optional: dict[str, Any] = {
            "versions": {str(marked_version(name)): state for name, state in states if marked_version(name)},
            **{name: getattr(self, name) for name in _OPTIONAL},
            "description": self.description,
            "memory": self.stored_memory
            | ({_SEAL: self.description} if self.stored_facts.keys() & _OF_ALL_ROWS else {}),
            "facts": self.stored_facts,
            "links": [link.encode() for link in self.links],
            "children": sorted(map(encode_location, self.children)),
            "original": self.original,
            "closed": self.closed,
            _PROTOBUF_SCHEMA if self.is_protobuf and not self.lockout else "schema": self.schema,
            "automatic": self.is_automatic,
            "new_fields": self.new_fields,
        }
        held |= without_empty(optional) | self.unknown
        if self.lockout:
            lock_out(held, self.lockout)
        return json.dumps(held, default=sorted).encode()

    @property
    def index_states(self) -> dict[str, str]:
        """The state of each index by name, without the version marks."""
        return {name: state for name, state in self.indexes.items() if not marked_version(name)}

    def live(self) -> list[str]:
        """Return the names of the indexes and version marks that every writer must maintain."""
        return [name for name, state in self.indexes.items() if state != MISSING]

    def missing(self) -> list[str]:
        """Return the names of the listed indexes and version marks that no writer maintains."""
        return [name for name, state in self.indexes.items() if state == MISSING]

    def oldest_version(self, moment: int) -> int:
        """Return the highest version that all rows are known to have reached at the timestamp `moment`, or 0."""
        ready = [name for name, state in self.indexes.items() if state == READY and self.since.get(name, 0) <= moment]
        return max(map(marked_version, ready), default=0)

    def is_in(self, name: str, state: str, began: int) -> bool:
        """Return True if the index `name` is still in the `state` that it entered at the timestamp `began`."""
        return self.indexes.get(name) == state and self.began.get(name) == began

    def enter(self, name: str, state: str, now: int) -> int:
        """Put the index `name` into `state`, unless it is there already. Return the timestamp at which it entered."""
        if self.indexes.get(name) != state:
            self.reset(name, state)
        return self.began.setdefault(name, now)

    def reset(self, name: str, state: str) -> None:
        """Set the state of the index `name`, and discard the timestamps and build progress of its former state."""
        self.indexes[name] = state
        self.since.pop(name, None)
        self.began.pop(name, None)
        self.work.pop(f"build {name}", None)
        if state in (BUILDING, READY):
            self.outdated.pop(name, None)

    def forget(self, name: str) -> None:
        """Remove the index `name`, with its state and its form, from this catalog row."""
        self.reset(name, MISSING)
        for held in (self.indexes, self.forms, self.outdated, self.upgraded):
            held.pop(name, None)

    def links_of(self, place: TableLocation) -> list[Link]:
        """Return the links whose child is `place`. A copied catalog row may still have those of the original table."""
        return [link for link in self.links if link.child == place]

    def is_detached(self, declared: Link, *, is_parent_copy: bool) -> bool:
        """Return True if `declared` is a foreign key that is not stored, and leads from a restored copy to an original.

        A delete in the original table ignores such a link. Otherwise it would cascade into the copy, which may be
        needed to undo the delete.
        """
        if declared.among(self.links) or declared.child == declared.target.place:
            return False
        is_copied = any(one.child != declared.child and one.target == declared.target for one in self.links)
        return is_copied or (bool(self.original) and not is_parent_copy)

    def complete_since(self, names: Iterable[str]) -> int:
        """Return the timestamp since which all the ready indexes `names` are complete."""
        return max((self.since.get(name, 0) for name in names), default=0)

    def paths(self, link: Link) -> dict[str | None, int]:
        """Map each access path that finds the child rows of `link` to the timestamp since which it is complete.

        An access path is the name of a ready index, or None for the primary key.
        """
        paths: dict[str | None, int] = {None: 0} if link.is_served_by(self.rows) else {}
        for name, form in self.forms.items():
            if self.indexes.get(name) == READY and link.is_served_by(form):
                paths[name] = self.since.get(name, 0)
        return paths

    def form_of(self, index: str | None) -> IndexForm:
        """Return the form of `index`, or of the row keys if `index` is None."""
        return self.rows if index is None else self.forms[index]

    def trusts(self, link: Link) -> bool:
        """Return True if `link` was checked for orphans, and an index has let deletes find child rows ever since."""
        return link.since > 0 and any(since <= link.since for since in self.paths(link).values())

    def distrust(self, now: int, is_chosen: Callable[[Link], bool], *, is_new: bool = False) -> None:
        """Reset the links that `is_chosen` selects to unchecked. Pass `is_new` if some writers may not know them."""
        self.links = [link.unchecked(now, is_new=is_new) if is_chosen(link) else link for link in self.links]

    def store_link(self, link: Link, now: int) -> None:
        """Add `link`, or update its stored version. A ready link stays ready if its target and index are unchanged."""
        old = link.among(self.links)
        if old is None or old.target != link.target:
            new = link.unchecked(now, is_new=True)
        elif old.since and not self.trusts(old):
            new = link.in_state_of(old).unchecked(now)
        else:
            new = link.in_state_of(old)
        self.links = [new if one is old else one for one in self.links] if old else [*self.links, new]


def is_catalog(value: bytes | None) -> bool:
    """Return True if `value` can be decoded as a catalog row."""
    try:
        return value is not None and value.startswith(b'{"indexes"') and bool(CatalogRow.decode(value))
    except StorageError:
        return False


# --- lockout ----------------------------------------------------------------------------------------------------------
# The stored form of a catalog row that pytikv 0.2 to 0.4 refuse.
#
# These versions know no schemas, and ignore unknown members. But they refuse a table whose shards are not the declared
# ones, and their error shows the stored value. So a message replaces the number.
#
# They would take over an empty table whatever its shards. `TableLocation.lockout_key` keeps it from looking empty.
# Text keys have no room for such a key, so there a value in `renamed` makes the takeover fail before it writes.

_NOTICE: Final = "this table has migrations and needs a pytikv later than 0.4"
_NO_FIELD: Final = "@lockout"


def lock_out(members: dict[str, Any], keys: str) -> None:
    """Edit the JSON of a catalog row so that pytikv 0.2 to 0.4 refuse the table. `keys` is its key style."""
    members["lockout"] = {"keys": keys, "shards": members["rows"].get("shards", 0)}
    members["rows"] = {**members["rows"], "shards": _NOTICE}
    if keys == "text":
        members["renamed"] = {**members.get("renamed", {}), _NO_FIELD: [_NOTICE]}


def unlock(members: dict[str, Any]) -> str:
    """Remove from the JSON of a catalog row the edits that make pytikv 0.2 to 0.4 refuse the table.

    Return the key style that was recorded with them, or "" if the row has no such edits.
    """
    lockout = members.pop("lockout", None)
    if lockout is None:
        return ""
    members["rows"].pop("shards", None)
    if lockout["shards"]:
        members["rows"]["shards"] = lockout["shards"]
    members.get("renamed", {}).pop(_NO_FIELD, None)
    return str(lockout["keys"])
