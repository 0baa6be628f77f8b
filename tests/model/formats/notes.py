"""The notes of loads whose files have only the columns that a test needs."""

from pytikv.model.bulk import LoadReport


def notes_of(report: LoadReport) -> list[str]:
    """Return the notes of a load, without the one about fields that have no column."""
    return [note for note in report.notes if not note.startswith("the source lacks ")]
