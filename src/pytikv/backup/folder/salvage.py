"""Rebuilds a damaged manifest from the parts, each of which names its backup and its range."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from pytikv.backup.errors import BackupDamaged
from pytikv.backup.folder.documents import read_plan
from pytikv.backup.folder.folders import Folder
from pytikv.backup.format import manifests, parts
from pytikv.backup.format.manifests import PLAN, Label, Manifest, Origin, Plan
from pytikv.backup.format.parts import MAX_PART_BYTES, PART_NAME, Cipher, Part, as_damage
from pytikv.backup.job import Job
from pytikv.backup.spans import KINDS, Span

_Owners = dict[Part, str]
"""Parts, each with the id of its backup."""


def salvage(
    folder: Folder, names: Iterable[str], decrypt: Cipher | None, job: Job, known: Iterable[Part] = ()
) -> tuple[Manifest, dict[Part, str], list[str]]:
    """Read all parts of a folder. Raises BackupDamaged if none is sound, and BackupError for a newer format.

    The `known` parts, from the sound pages of the manifest, are not read.
    Return a rebuilt manifest, its placeholders for ranges without a sound file, and its doubts.
    """
    try:
        plan: Plan | Label | None = read_plan(folder)
    except BackupDamaged:
        plan = None
    trusted: _Owners = dict.fromkeys(known, plan.id) if plan else {}
    unread = set(filter(PART_NAME.match, names)) - {part.file for part in trusted}
    sound, problems = _read_parts(folder, sorted(unread), decrypt, job)
    sound |= trusted
    if not sound:
        raise BackupDamaged("; ".join([f"{folder} has no sound part either", *problems[:1]]))
    backup_id = plan.id if plan else Counter(sound.values()).most_common(1)[0][0]
    own = sorted((part for part, owner in sound.items() if owner == backup_id), key=lambda part: part.span)
    whole, unknown = _complete_plan(plan, backup_id, own, folder)
    listed, lost = _cover(whole.spans, own, sorted(problems))
    return Manifest(whole, listed), lost, unknown


def _read_parts(folder: Folder, names: list[str], decrypt: Cipher | None, job: Job) -> tuple[_Owners, list[str]]:
    """Return the sound parts, and what is wrong with the others."""
    sound: _Owners = {}
    problems: list[str] = []
    step = job.step("reading the backup")

    def examine(name: str) -> None:
        try:
            with as_damage(folder.path(name)):
                data = folder.read(name, MAX_PART_BYTES)
                owner = parts.backup_id_of(data, decrypt)
                part, _ = parts.unpack(name, data, owner, decrypt)
        except BackupDamaged as error:
            problems.append(str(error))
        else:
            sound[part] = owner
            step.advance(part.span.kind, part.pairs, 0)

    step.run(examine, names)
    return sound, problems


def _complete_plan(
    known: Plan | Label | None, backup_id: str, own: Sequence[Part], folder: Folder
) -> tuple[Plan, list[str]]:
    """Return the plan, and what is uncertain about it. If it is lost or encrypted, the parts supply its range."""
    if isinstance(known, Plan):
        return known, []
    # The kinds of a backup have the same range.
    start = min((part.span.start for part in own), default=b"")
    ends = [part.span.end for part in own]
    end = max(ends) if ends and all(ends) else b""
    if known is None:
        spans = [Span(kind, start, end) for kind in KINDS if any(part.span.kind == kind for part in own)]
        doubt = f"{folder.path(PLAN)} is lost too, so the backup's moment is unknown, and whether it had further ranges"
        return Plan(backup_id, "", "", Origin("", 0, None, 0), None, spans, spans), [doubt]
    if not known.bounds:
        start = end = b""
    spans = [Span(kind, start, end) for kind in known.kinds]
    plan = Plan(known.id, known.pytikv, known.started, known.origin, known.ts, spans, spans)
    if manifests.bounds_of(spans[0], known.origin) == known.bounds:
        return plan, []
    return plan, [f"the backup had a wider range than {spans[0]}, but its bounds are unknown"]


def _cover(spans: Sequence[Span], own: Sequence[Part], problems: Sequence[str]) -> tuple[list[Part], dict[Part, str]]:
    """Cover `spans` exactly once with parts, using placeholders for gaps. Return all parts, and the placeholders."""
    listed: list[Part] = []
    lost: dict[Part, str] = {}
    for span in spans:
        chosen: list[Part] = []
        for part in own:
            # A run that was continued may have left two parts that begin at the same key.
            is_inside = span.overlap(part.span) == part.span
            if is_inside and not (chosen and chosen[-1].span.overlaps(part.span)):
                chosen.append(part)
        for gap in span.without(part.span for part in chosen):
            chosen.append(Part("", gap, 0, "", 1, 0, 0))
            lost[chosen[-1]] = "; ".join([f"no sound part holds {gap}", *problems[:3]])
        listed += sorted(chosen, key=lambda part: part.span)
    return listed, lost
