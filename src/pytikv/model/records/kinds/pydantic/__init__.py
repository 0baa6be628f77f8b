"""Everything that is particular to pydantic.

`records` has the adapters, and `library` the answers for nested classes. `schemas` inspects core schemas, and `aliases`
the other names of fields. `values`, `revivers` and `dataclasses` convert between instances and stored maps, and
`dropped_keys` finds the keys of a dict that validation ignored.
"""
