"""Old path of the results of `Table.check`. Pickles of earlier versions name it."""

from pytikv.model.upkeep.checks import CheckReport, Problem

__all__ = ["CheckReport", "Problem"]
