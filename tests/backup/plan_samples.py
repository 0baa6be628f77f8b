"""The manifest, the log and the marker of one backup, for tests of the decisions about it."""

from pytikv import Timestamp
from pytikv.backup import Unfinished
from pytikv.backup.format.manifests import BackupPlan, Manifest, Origin
from pytikv.backup.format.parts import BackupPart
from pytikv.backup.plan.restore_plan import LogFacts
from pytikv.backup.spans import Span
from pytikv.model.upkeep.footprint import TableLocation, footprint

START = int(Timestamp.compose(1_800_000_000_700, 3))
MIDDLE, END = START + (1 << 30), START + (1 << 31)
ALL = Span("txn", b"", b"")
ORIGIN = Origin("tikv://source", 1, None, 2)
USER = footprint(TableLocation("user", b"", is_text=False), b'{"indexes": {}}')
BORDER = USER.place.head + b"\x14m"
PARTS = [
    BackupPart("first", Span("txn", b"", BORDER), 9, "", 5, 50, 0),
    BackupPart("second", Span("txn", BORDER, b"a"), 9, "", 5, 50, 0),
    BackupPart("third", Span("txn", b"a", b""), 9, "", 5, 50, 0),
]
MANIFEST = Manifest(BackupPlan("id", "", "", ORIGIN, START, [ALL], [ALL]), PARTS)
LOG = LogFacts("id", START, END, END)
MARKER = Unfinished("restore", "folder", [ALL], "id", ts=START)
