"""Small values of the types that a backup stores."""

from pytikv.backup.format.manifests import BackupPlan, Origin
from pytikv.backup.format.parts import BackupPart
from pytikv.backup.spans import Span

ALL = Span("txn", b"", b"")
ORIGIN = Origin("tikv://pd", 7, None, 2)
PLAN = BackupPlan("id", "0.2.0", "today", ORIGIN, 1, [ALL], [ALL])
PART = BackupPart("txn-000000-000000-0123456789abcdef.zst", ALL, 0, "", 0, 0, 0)
RUN = "0123456789ab"
CATALOG = b'{"indexes": {}}'
