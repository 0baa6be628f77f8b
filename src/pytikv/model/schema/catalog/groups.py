"""The field groups that writers have used, as the form of the rows notes them. No I/O.

A program that lacks a group finds none of its fields in a row, and would take their defaults. So a writer first notes
its groups, and waits until all programs have seen that. From then on, a declaration is refused if it has a field of a
group but not the group. A declaration without such a field only has to delete the group's value with the row.

Programs with the same groups agree whichever value holds a field, because they read and write all values of a row.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Set

from pytikv.model.schema.catalog.index_forms import IndexForm

Groups = Mapping[str, Set[str]]
"""For each group, all names of its fields."""


def lacking_group(rows: IndexForm, declared: Groups, names: Set[str]) -> str:
    """Describe a stored group that a declaration lacks, though one of the `names` of its fields is in it."""
    for group, held in rows.get("groups", {}).items():
        if group not in declared and (common := sorted(names & set(held))):
            return f"groups: the field {common[-1]!r} is in the group {group!r}, which is not declared"
    return ""


def unsettled(rows: IndexForm, declared: Groups) -> frozenset[str]:
    """Return the declared groups that some program may not know yet with all their fields."""
    held, waiting = rows.get("groups", {}), rows.get("new_groups", ())
    return frozenset(
        group for group, names in declared.items() if group in waiting or not names <= set(held.get(group, ()))
    )


def announced(rows: IndexForm, declared: Groups) -> IndexForm:
    """Return the form with the declared groups. Nobody may write the new ones until they are `settled`."""
    held = rows.get("groups", {})
    groups = held | {group: sorted({*names, *held.get(group, ())}) for group, names in declared.items()}
    return {**rows, "groups": groups, "new_groups": sorted(unsettled(rows, declared).union(rows.get("new_groups", ())))}


def settled(rows: IndexForm, groups: Collection[str]) -> IndexForm:
    """Return the form after all programs have seen some groups."""
    form = dict(rows)
    if waiting := [group for group in form.pop("new_groups", ()) if group not in groups]:
        form["new_groups"] = waiting
    return form
