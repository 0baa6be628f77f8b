"""Everything that is particular to pydantic.

`records` has the adapters. `schemas` inspects core schemas. `values`, `revivers` and `dataclasses` convert between
instances and stored maps, and `dropped_keys` finds the keys of a dict that validation ignored.
"""
