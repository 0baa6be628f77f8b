"""Everything that is particular to protobuf messages.

`records` has the adapter, and `library` the answers for nested messages. `descriptors` inspects the fields of a
message, and `hints` gives each a type hint. `values` converts between messages and the plain values of those hints, and
`dicts` between messages and dicts. `json_form` writes a message as JSON, and `unknown_fields` finds what it holds
beside the fields of its class.
"""
