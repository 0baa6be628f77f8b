"""Track which field groups the writers of a table use. The form of the rows records them. No I/O.

A process that does not declare a group would not find its fields in a row, and would use their defaults. So a writer
first records its groups, and waits until all processes have seen them. From then on, a declaration is refused if it has
a field of a group but not the group. A declaration without such a field only has to delete the group's value together
with the row.

Processes with the same groups may assign a field to different ones, because they read and write all values of a row.
"""

from collections.abc import Collection, Mapping, Set

from pytikv.model.schema.catalog.index_forms import IndexForm

Groups = Mapping[str, Set[str]]
"""Maps each field group to the names of its fields, including their former names."""


def lacking_group(rows: IndexForm, declared: Groups, names: Set[str]) -> str:
    """Return an error message if a field in `names` is stored in a field group that is not `declared`, or ""."""
    for group, held in rows.get("groups", {}).items():
        if group not in declared and (common := sorted(names & set(held))):
            return f"groups: the field {common[-1]!r} is in the group {group!r}, which is not declared"
    return ""


def unsettled(rows: IndexForm, declared: Groups) -> frozenset[str]:
    """Return the `declared` field groups that may not be written yet, because other processes may not know them.

    `rows` is the catalog's record of the table's groups. A group counts if it is new there, or lacks a declared field.
    """
    held, waiting = rows.get("groups", {}), rows.get("new_groups", ())
    return frozenset(
        group for group, names in declared.items() if group in waiting or not names <= set(held.get(group, ()))
    )


def announced(rows: IndexForm, declared: Groups) -> IndexForm:
    """Return `rows`, the form of a table's rows, with the `declared` field groups added.

    Groups that are new or have gained a field are marked as new, and must not be written until all processes have seen
    them.
    """
    held = rows.get("groups", {})
    groups = held | {group: sorted({*names, *held.get(group, ())}) for group, names in declared.items()}
    return {**rows, "groups": groups, "new_groups": sorted(unsettled(rows, declared).union(rows.get("new_groups", ())))}


def settled(rows: IndexForm, groups: Collection[str]) -> IndexForm:
    """Return the form `rows` with `groups` no longer marked as new, because all processes have seen them."""
    form = dict(rows)
    if waiting := [group for group in form.pop("new_groups", ()) if group not in groups]:
        form["new_groups"] = waiting
    return form
