"""Backup folders in memory, and a function that makes their requests fail."""

import itertools
import uuid

from pytikv.backup import BackupDamaged
from pytikv.backup.folder.folders import Folder
from pytikv.backup.format.manifests import MANIFEST


def failing(error):
    def fail(*arguments, **options):
        raise error

    return fail


def in_memory():
    return Folder(f"memory://{uuid.uuid4().hex}", {"skip_instance_cache": True})


class Files(Folder):
    """A folder in a dict. `before` is called with the name of each request."""

    def __init__(self):
        super().__init__(f"memory://{uuid.uuid4().hex}")
        self.held = {MANIFEST: b"{}"}
        self.before = lambda request: None

    def files(self):
        self.before("list")
        return {name: len(data) for name, data in self.held.items()}

    def read(self, name, limit):
        self.before("read")
        if name not in self.held:
            raise BackupDamaged(f"{name} is missing")
        return self.held[name]

    def write(self, name, data):
        self.before("write")
        self.held[name] = data

    def remove(self, name):
        self.before("remove")
        self.held.pop(name, None)

    def hook(self, action, at):
        """Call `action` once, before the request with this number. Return the list that says whether it was."""
        numbers, called = itertools.count(), []

        def before(request):
            if next(numbers) == at:
                called.append(request)
                action()

        self.before = before
        return called
