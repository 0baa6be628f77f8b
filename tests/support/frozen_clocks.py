"""Freezes the clock with freezegun, as the tests of a user's program do."""

import contextlib
import datetime
import sys

import freezegun

PAST = datetime.datetime(2024, 1, 1, tzinfo=datetime.UTC)


@contextlib.contextmanager
def with_freezegun(moment):
    # freezegun searches every module that it does not ignore, and a test worker has thousands.
    packages = {name.partition(".")[0] for name in list(sys.modules)}
    others = packages - {"pytikv", "tests", "asyncio", "concurrent", "freezegun"}
    with freezegun.freeze_time(moment, ignore=[f"{name}." for name in others]) as frozen:
        yield frozen.tick
