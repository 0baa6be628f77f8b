"""All that only tables without migrations need: it infers who owns a table, and what a change of its class means.

Reads and writes come here through `catalog.rules.Rules`, and only when a table turns out not to be managed. The rules
in this package are complete. New kinds of change belong in `model.migrations`.

* Which changes are safe? `description/changes.py`
* How does a class differ from all known ones? `description/verdicts.py`
* Would it misread rows or keys? `description/misreads.py`, `model/catalog/index_forms.py`
* May a client use it? `catalog/admission.py`
* May its write take an index out of use, or leave out fields? `catalog/sharing.py`
* What work is due? `changes/planning.py`
* Which fields does `migrate` delete? `changes/removed_fields.py`
"""
