"""What code that walks through nested classes asks the library of each class.

A field may hold a record of any kind, and such a class has no adapter. `library_of` returns its `Library`. As psycopg's
types do, `kinds` registers the subclasses, so that the shared modules of `records` import none of them.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Protocol

Convert = Callable[[Any], Any]


class RecordForm(Protocol):
    """Converts a class that msgspec cannot decode to and from its stored map; see `kinds.pydantic.values`."""

    encoded: frozenset[str]
    """The fields whose stored form only a serializer knows."""
    may_reshape: bool
    """Whether a serializer may store other members than the fields."""

    @property
    def validate(self) -> Callable[..., Any]: ...
    @property
    def revivers(self) -> Callable[[bool], Mapping[str, Convert]]: ...
    def is_custom(self, name: str) -> bool: ...
    def foreign_class(self, name: str) -> str: ...
    def dump(self, record: Any) -> Any: ...
    def reshaped_with_fields(self, record: Any) -> dict[str, Any] | None: ...
    def revived(self, found: Any, is_json: bool) -> Any: ...
    def read_field(self, name: str, found: Any, *, is_json: bool, is_stored: bool = False) -> Any: ...
    def read_column(self, name: str, found: list[Any], *, is_json: bool) -> list[Any]: ...
    def refusing_field(self, found: Mapping[str, Any], is_json: bool) -> str: ...


class Library:
    """Answers questions about the classes of one library. The defaults describe those that msgspec decodes."""

    lists_fields = False
    """Whether the fields of a class come from `member_hints`, and not from its annotations."""
    has_form = False
    """Whether the library stores and validates its records itself, through `form`."""
    is_root = False
    """Whether a record is stored as the value of its only field, `root`."""
    hidden_members: tuple[str, ...] = ()
    """The attributes in which an instance keeps values that are no fields."""
    equals_builtins = True
    """Whether an instance that passes for a list or a mapping can be compared with one."""

    def view(self, hint: Any) -> Any:
        """Return the `ClassView` of a class, which may have type arguments. None if it is no record class."""
        raise NotImplementedError

    def member_hints(self, cls: Any) -> dict[str, Any]:
        """Return the types of the members of the JSON object of a class. Requires `lists_fields`."""
        raise NotImplementedError

    def aliases(self, cls: Any) -> dict[str, str]:
        """Map the other names of fields to their names. Requires `lists_fields`."""
        raise NotImplementedError

    def stored_names(self, cls: Any, names: Iterable[str]) -> Iterable[str]:
        """Return the stored name of each field of a class, in order, or `names` if the class cannot rename fields."""
        return names

    def wire_names(self, cls: Any) -> dict[str, str]:
        """Map the fields that are stored under another name to that name."""
        return {}

    def tag(self, cls: Any) -> dict[str, Any]:
        """Return the member that a class adds to its stored values to identify itself. Empty if there is none."""
        return {}

    def omits_defaults(self, cls: Any) -> bool:
        """Return True if a class is configured to leave fields that have their default out of its stored map."""
        return False

    def is_unset(self, record: Any, name: str) -> bool:
        """Return True if the field `name` is not set, although reading it returns a value."""
        return False

    def form(self, cls: Any, is_nested: bool, to_plain: Convert) -> RecordForm:
        """Return the cached converter of a class. Requires `has_form`."""
        raise NotImplementedError

    def reader(self, hint: Any, to_plain: Convert, *, is_stored: bool, is_json: bool) -> Convert | None:
        """Return the function that creates a value of a type that msgspec lacks, or None if there is none."""
        return None

    def validator(self) -> Convert | None:
        """Return the function that runs the validators that msgspec skips in a decoded value, if it skips any."""
        return None

    def restorer(self, cls: Any) -> Convert | None:
        """Return the function that creates a record from its decoded fields, or None if msgspec can do that."""
        return None

    def may_leave_type(self, cls: Any, field: str) -> bool:
        """Return True if a validator or a setting may give a field values that its type does not describe."""
        return False

    def plain(self, value: Any) -> Any:
        """Return a value in the class of its hint, such as the datetime that a `Timestamp` holds."""
        return value

    def compared(self, value: Any) -> Any:
        """Return a value as conditions compare it: like `plain`, and with the times within it in microseconds."""
        return value

    def plain_class(self, cls: Any) -> type | None:
        """Return the class into which `plain` converts the instances of `cls`, or None if it leaves them."""
        return None

    def input_names(self, cls: Any) -> Mapping[str, str]:
        """Map each key that validation reads to its field. Empty if the library does not validate input."""
        return {}

    def unread_names(self, cls: Any) -> Collection[str]:
        """Return the `input_names` if msgspec decodes the class, and so reads only those that are names of fields."""
        return ()

    def input_hints(self, cls: Any, members: Mapping[str, Any], name: str) -> Sequence[Any] | None:
        """Return the type of the input key `name` in a list, which is empty for an unknown key.

        `members` has the types of the fields. The result is None if the library does not validate input.
        """
        return None

    def fixed_fields(self, cls: Any, to_plain: Convert) -> Mapping[str, Any] | None:
        """Return the constraints that the hints of fields lack, or None if the stored form may not be a map of them."""
        return {}

    def picker(self, names: Collection[str]) -> Callable[[Any], Iterable[Any]]:
        """Return a function that reads the fields `names`, which are all of their class, from a record."""
        return lambda record: [getattr(record, name) for name in names]


_finders: list[tuple[str, Callable[[Any], Library | None]]] = []
_default = Library()


def register(default: Library, finders: Mapping[str, Callable[[Any], Library | None]]) -> None:
    """Set the libraries. A finder is asked, in order, for each class that has the attribute under which it is given."""
    global _default
    _default = default
    _finders[:] = finders.items()


def library_of(cls: Any) -> Library:
    """Return the library of a class. Any other object gets the default one."""
    for attribute, find in _finders:
        if hasattr(cls, attribute) and (library := find(cls)) is not None:
            return library
    return _default
