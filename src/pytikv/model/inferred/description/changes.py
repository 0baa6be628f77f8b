"""The kinds of change between two releases of a table, and which of them are known to be safe. No I/O.

A change is *safe* if both releases can run at once and after a rollback, and neither reads a wrong value. Whatever is
not listed as safe is unsafe.
"""

from __future__ import annotations

import enum
from typing import Final, NamedTuple

BEFORE: Final = "before"
AFTER: Final = "after"
LATER: Final = "later"
STOPPED: Final = "stopped"
TIMES: Final = {
    BEFORE: "before the deployment",
    AFTER: "after the deployment",
    LATER: "in a later release",
    STOPPED: "with the old release stopped",
}
"""The times at which a step can be due, and how `plan` prints each."""


class Change(enum.Enum):
    """A kind of change. `verdict` is "safe", or the action of the step that `plan` lists: "note" or "unsafe".

    `when` says when that step is due.
    """

    FIELD_ADDED = "add a field with a default or an upgrade", "safe"
    REQUIRED_ADDED = "add a field without either", "unsafe"
    COMPUTED_ADDED = "add a field with a computed default", "note"
    UNFIT_ADDED = "add a field with an invalid default", "note"
    NAME_REUSED = "add a field with a retired or former name", "unsafe"
    VALUES_FOUND = "add a field that rows already have", "note"
    FIELD_REMOVED = "remove a field with a constant default", "safe"
    COMPUTED_REMOVED = "remove a field with a computed default", "note", LATER
    REQUIRED_REMOVED = "remove a field without a default", "unsafe", LATER
    FIELD_REPLACED = "remove a field and add another of a fitting type", "note"
    FIELD_FORBIDDEN = "add or remove a field of a nested record that forbids extra fields", "unsafe", LATER
    FIELD_RENAMED = "rename a field", "safe"
    RENAME_REMOVED = "remove a rename when all rows have the new name", "safe"
    RENAME_NEEDED = "remove a rename earlier", "unsafe", LATER
    NUMBER_CHANGED = "change the number or stored name of a field", "unsafe"
    TYPE_CHANGED = "change a type", "unsafe"
    NONE_ALLOWED = "allow None", "unsafe"
    NONE_REMOVED = "no longer allow None", "unsafe"
    KEY_NARROWED = "no longer allow None in the key", "safe"
    LIMIT_CHANGED = "change a constraint", "unsafe"
    MEMBER_ADDED = "append a member to an enumeration", "unsafe"
    MEMBER_REMOVED = "remove a member", "unsafe"
    MEMBER_RENAMED = "rename a member that is stored as a text, or keep the old name as an alias", "note"
    MEMBER_REPLACED = "give a stored number or position a new name", "unsafe"
    MEMBERS_MOVED = "give a stored value or position to another member or field", "unsafe"
    DEFAULT_ADDED = "add a default", "safe"
    DEFAULT_UNUSED = "change or remove a default when all rows store the field", "safe"
    DEFAULT_CHANGED = "change a default earlier", "unsafe", LATER
    FACTORY_CHANGED = "change the code of a computed default earlier", "note"
    DEFAULT_REMOVED = "remove a default earlier", "note", LATER
    ABSENCE_CHANGED = "require a field that the other release may leave out", "unsafe"
    EXTRAS_CHANGED = "allow or forbid extra fields", "safe"
    READING_CHANGED = "change code that runs when a row is read", "note"
    CODE_CHANGED = "change anything else that has a fingerprint", "note"
    VALIDATOR_CHANGED = "change code that computes indexed values", "unsafe", STOPPED
    VERSION_RAISED = "raise the version", "safe"
    VERSION_LOWERED = "lower the version", "note"
    UPGRADE_ADDED = "convert into a new field", "safe"
    UPGRADE_SKIPPED = "add an upgrade for a version that rows have passed", "unsafe"
    CONVERTED_IN_PLACE = "convert a field in place", "unsafe", STOPPED
    UPGRADE_VARIES = "add an upgrade that gives two results for one row", "unsafe"
    UPGRADE_READS_CLOCK = "add an upgrade that reads the clock", "note"
    DEFAULT_IGNORED = "add an upgrade that tells a missing field from its default", "unsafe"
    UPGRADE_REMOVES = "add an upgrade that removes a field of the old release", "unsafe", LATER
    UPGRADE_REMOVED = "remove an upgrade that no row needs", "safe"
    UPGRADE_NEEDED = "remove an upgrade earlier", "unsafe", LATER
    INDEX_ADDED = "add an index", "safe"
    INDEX_LATE = "add a unique index or reference over a new field", "unsafe"
    INDEX_CHANGED = "change an index or its name", "unsafe", STOPPED
    INDEX_REMOVED = "remove an index over fields that stay", "safe"
    INDEX_ABANDONED = "remove an index that the new release cannot maintain", "unsafe", LATER
    GROUP_CHANGED = "add or remove a group with its fields", "safe"
    FIELD_MOVED = "move a field into or out of a group", "unsafe", STOPPED
    EXPIRY_CHANGED = "add or remove expiry", "safe"
    EXPIRY_MOVED = "expire by another field", "unsafe", LATER
    REVISION_ADDED = "add a revision", "safe"
    REVISION_REMOVED = "remove the revision", "note"
    REVISION_MOVED = "count revisions in another field", "unsafe", STOPPED
    UPDATED_ADDED = "add updated", "safe"
    UPDATED_REMOVED = "remove updated, or move it to another field", "note"
    REFERENCE_ADDED = "add a reference", "safe"
    REFERENCE_REMOVED = "remove a reference", "safe"
    PARENT_MISSING = "keep a reference although some rows have lost their parent", "note"
    ON_DELETE_CHANGED = "change the on_delete of a reference", "note"
    PARENT_CHANGED = "refer to another table with the same fields", "unsafe", STOPPED
    IDS_CHANGED = "remove a sequence of ids, or add one to an empty table", "safe"
    IDS_MOVED = "take further ids from a new sequence", "note"
    COMPRESSION_CHANGED = "turn compression on or off", "safe"
    SECRET_CHANGED = "change the secret", "safe"
    CODEC_CHANGED = "change the codec", "unsafe"
    KEY_CHANGED = "change the key", "unsafe"
    SHARDS_CHANGED = "change the shards", "unsafe"
    PLACE_CHANGED = "change the name, the prefix or the style of keys", "unsafe"
    APPLY_SKIPPED = "follow a release that has written rows and never run apply", "note"
    OTHER = "anything else", "unsafe"

    def __init__(self, title: str, verdict: str, when: str = BEFORE) -> None:
        self.title = title
        self.verdict = verdict
        self.when = when


class Difference(NamedTuple):
    """One change of a table. `name` is the field or index, or empty. Only a safe change may lack a `reason`."""

    change: Change
    name: str = ""
    reason: str = ""
