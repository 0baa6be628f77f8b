"""The reports of loads that stop."""

import pytest

from pytikv import IncompleteWrite
from pytikv.model.bulk import LoadReport, load


def stopped_load(db, table, rows, **options) -> LoadReport:
    """Run a load that must raise IncompleteWrite, and return its report."""
    with pytest.raises(IncompleteWrite) as caught:
        load(db, table, rows, **options)
    assert not caught.value.result.is_complete
    return caught.value.result


def load_report(db, table, rows, **options) -> LoadReport:
    """Run a load that may stop, and return its report. It must raise IncompleteWrite exactly if it stops."""
    try:
        report = load(db, table, rows, **options)
    except IncompleteWrite as error:
        assert not error.result.is_complete  # noqa: PT017 (the load need not raise)
        return error.result
    assert report.is_complete
    return report
