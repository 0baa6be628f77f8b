"""Writes and reads a log of changes without a store."""

from pytikv.backup.folder.log_reader import Log
from pytikv.backup.follow.log_writer import LogWriter
from pytikv.backup.follow.steps import FollowStep
from pytikv.backup.format import logs
from pytikv.backup.job import Job

START = 1000


def change(ts):
    return ts, b"key %d" % ts, b"value"


def start(folder, encrypt=None, backup_id="id", ts=START):
    writer = LogWriter(folder, folder.files(), backup_id, ts, encrypt)
    writer.resume()
    return writer


def follow(writer, steps):
    for _ in range(steps):
        writer.write(FollowStep([change(writer.position + 1)], writer.position + 1))
        writer.flush()
        writer.maintain()


def read(folder, decrypt=None, ts=None):
    """Return the position of the log, its changes, and what reading has shown."""
    log, changes = Log(folder, folder.files(), "id", START), set()

    def add(segment, data):
        found = logs.unpack("id", segment, data, decrypt)
        changes.update(found)
        return len(found)

    return log.head.position, changes, log.read(ts, add, Job(1, None, None))
