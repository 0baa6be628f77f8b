"""Tells whether the packages with the demo's data are there."""

from pytikv.errors import ConfigError
from pytikv.tools.demo import dataset


def installed(data):
    try:
        dataset._locate(data)
    except ConfigError:
        return False
    return True
