"""Decides whether a backup may resume the unfinished backup, or extend the log, that is already in its folder."""

from collections.abc import Sequence
from typing import Final

import msgspec

from pytikv.backup.errors import BackupError
from pytikv.backup.format.manifests import BackupPlan, Label, Origin, bounds_of
from pytikv.backup.spans import Span

_OR_DISCARD: Final = "use a new folder, or discard it with --start-over"

MAX_REGIONS_BYTES: Final = 128 << 20


def fitting_regions(regions: list[Span]) -> list[Span]:
    """Merge adjacent region ranges until the list is small enough for the plan file."""
    while len(regions) > 3 and len(msgspec.json.encode(regions)) > MAX_REGIONS_BYTES:
        regions = [span for at in range(0, len(regions), 2) for span in _as_one(regions[at : at + 2])]
    return regions


def _as_one(neighbours: list[Span]) -> list[Span]:
    first, last = neighbours[0], neighbours[-1]
    return [Span(first.kind, first.start, last.end)] if first.kind == last.kind else neighbours


def plan_to_continue(
    folder: str, plan: BackupPlan | Label, origin: Origin, spans: list[Span], at: int | None, *, is_encrypted: bool
) -> BackupPlan | None:
    """Return `plan` if its unfinished backup can be resumed, or None if it must start over, as encrypted ones do.

    Raises BackupError if the unfinished backup has another source, range, timestamp or encryption setting.
    """
    if isinstance(plan, Label) != is_encrypted:
        how = "an encrypted" if isinstance(plan, Label) else "an unencrypted"
        raise BackupError(f"{folder} holds {how} unfinished backup: {_OR_DISCARD}")
    if isinstance(plan, Label) and plan.origin.identity == origin.identity:
        # The key ranges of the finished parts are encrypted, and this run has only the public key.
        return None
    if isinstance(plan, Label) or (plan.origin.identity, plan.spans) != (origin.identity, spans):
        held = "" if isinstance(plan, Label) else f"{' and '.join(map(str, plan.spans))} of "
        family = f", column family {plan.origin.cf or 'default'}" if plan.origin.cf != origin.cf else ""
        raise BackupError(
            f"{folder} holds an unfinished backup of other data "
            f"({held}{plan.origin.url}, cluster {plan.origin.cluster_id}{family}): {_OR_DISCARD}"
        )
    if at not in (None, plan.ts):
        raise BackupError(
            f"{folder} holds an unfinished backup of another moment: continue it with --at {plan.ts}, {_OR_DISCARD}"
        )
    return plan


def log_start(folder: str, label: Label, origin: Origin, span: Span, recipients: Sequence[str]) -> int:
    """Return the timestamp at which the log of a complete backup starts.

    Raises BackupError if the backup has another source, range or list of recipients than the follower.
    """
    is_same = (label.origin.identity, label.kinds, label.bounds) == (origin.identity, ["txn"], bounds_of(span, origin))
    if not is_same or not label.ts:
        raise BackupError(f"{folder} already holds a complete backup of other data: use a new folder")
    if set(label.recipients) != set(recipients):
        how = "with " + " ".join(f"--encrypt-to {each!r}" for each in label.recipients)
        raise BackupError(
            f"the backup in {folder} has other encryption settings: continue it "
            f"{how if label.recipients else 'without --encrypt-to'}"
        )
    return label.ts
