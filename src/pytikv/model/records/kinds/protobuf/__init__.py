"""Everything that is particular to protobuf messages.

`records` has the adapter. `descriptors` inspects the fields of a message, and `hints` gives each a type hint. `values`
converts between messages and the plain values of those hints, and `dicts` between messages and dicts.
"""
