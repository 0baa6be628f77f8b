"""A real backup whose log is written step by step, without a follower's thread."""

import pyrage
import pytest

from pytikv.backup import backup
from pytikv.backup.folder.documents import read_outline
from pytikv.backup.folder.encryption import Recipients
from pytikv.backup.folder.folders import Folder
from pytikv.backup.follow.log_writer import LogWriter
from pytikv.backup.follow.steps import FollowStep
from tests.backup.following import restored

KEY = pyrage.x25519.Identity.generate()


class Diary:
    """A backup in the local folder `path`. Each day adds one key, one timestamp after the day before."""

    def __init__(self, source, path, *, is_encrypted):
        public = str(KEY.to_public()) if is_encrypted else None
        backup(source, path, kind="txn", encrypt_to=public)
        self.path = path
        self.identity = str(KEY) if is_encrypted else None
        self.label = read_outline(Folder(path)).label
        self._encrypt = Recipients(public).encrypt if is_encrypted else None

    def begin_run(self, folder=None):
        folder = folder or Folder(self.path)
        self.writer = LogWriter(folder, folder.files(), self.label.id, self.label.ts, self._encrypt)
        self.writer.resume()

    def write(self, days):
        for _ in range(days):
            ts = self.writer.position + 1
            self.writer.write(FollowStep([(ts, b"day %03d" % (ts - self.label.ts), b"fine")], ts))
            self.writer.flush()

    def merge(self):
        """Begin a run, and let it merge the segments of the earlier ones."""
        self.begin_run()
        for _ in range(100):
            self.writer.maintain()

    def restored_days(self, path=None, to="latest", **options):
        return days_in(restored(path or self.path, to, identity=self.identity, **options))


def days_in(keys):
    return [int(key[4:]) for key in keys if key.startswith(b"day ")]


@pytest.fixture(params=["plain", "encrypted"])
def diary(request, data, folder):
    return Diary(data.filled(txn=1, raw=0), folder, is_encrypted=request.param == "encrypted")
