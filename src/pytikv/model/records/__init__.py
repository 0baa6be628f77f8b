"""Converts between the objects of an application and the bytes that a table stores. No I/O.

- A *record* is an instance of a table's class: a dataclass, msgspec struct, pydantic model or protobuf message. Records
  may be nested in its fields. A *row* is what the database stores for a record.
- A *hint* is a type annotation. An *arm* is one alternative of a union hint, or the hint itself if it is no union.
- A *codec* is JSON, MessagePack or protobuf. It encodes fields as a *body*. A *member* is one entry of an encoded map.
- A stored *value* is a body inside a *frame*, a header with the codec, the compression and the schema version.
- A *field group* is a set of fields that is stored in a separate value, beside the row's main value.
- A *term* is a field, or something derived from it without application code, such as `email.lower()`.
- A class *runs code* if reading a row may call a validator, `__post_init__` or the like, which can change values.
- A *core schema* is pydantic's description of how it validates a class. A *reviver* converts the parts of a decoded
  value that pydantic would misread, such as bytes in base64.
- A *round trip* encodes a record, decodes it and compares the two. It proves that a write loses nothing.

For `users.insert(txn, User(id=1, email="a@b.c"))`, the modules work as follows:

1. When the table is declared, `kinds` inspects `User`, describes it with `fields` and `hints`, and chooses a subclass
   of `classes.Records`. `kinds.allowlists` decides whether the class runs code.
2. `codecs.RowCodec` checks the record. If type checks cannot prove that it is stored intact, a round trip through
   `equality` does. `values` converts the key fields and indexed terms (`terms`) to their declared types.
3. `bodies` encodes the fields, through `plain` and `kinds.pydantic`, and `framing` adds the frame.
4. A read reverses step 3. An update uses `merging`, to preserve members that only another release knows.
"""

# It registers the `libraries`, which the other modules ask about nested classes.
from pytikv.model.records import kinds as kinds
