"""The kinds of change that have test files of their own, and so need no example in `table_changes.py`."""

from pytikv.model.inferred.description.changes import Change

OF_REFERENCES = {Change.REFERENCE_ADDED, Change.REFERENCE_REMOVED, Change.ON_DELETE_CHANGED, Change.PARENT_CHANGED}
OF_THE_PAST = {Change.NAME_REUSED, Change.VALUES_FOUND, Change.RENAME_NEEDED, Change.UPGRADE_NEEDED}
OF_THE_PAST |= {Change.APPLY_SKIPPED, Change.UPGRADE_SKIPPED}
OF_UPGRADES = {Change.UPGRADE_VARIES, Change.UPGRADE_READS_CLOCK, Change.DEFAULT_IGNORED, Change.UPGRADE_REMOVES}
