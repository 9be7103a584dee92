"""Enums as records: a member is its name, and a flag its value.

A stored flag also has the names of its bits, which count for more: its members may have been renumbered since.
"""

import enum
import operator
from collections.abc import Callable, Collection, Mapping
from typing import Any, cast

from ringcast.errors import CodecError
from ringcast.interpreter.standard_library import cached_members

from ...actors.naming import wire_name
from .extensions import Code
from .record_kind import Build, Extras, RecordKind
from .unknown_fields import Fields

COMBINATIONS_MAX = 10_000
"""Maximum combinations of one `enum.Flag` that peers may make this process cache."""


class EnumKind(RecordKind):
    """An enum. Its members exist already, so a client's need no check."""

    __slots__ = ()

    code = Code.ENUM
    title = "an Enum"
    is_by_name = False

    @staticmethod
    def describes(candidate: type[Any]) -> bool:
        return issubclass(candidate, enum.Enum)

    @property
    def names(self) -> Collection[str]:
        return ()

    def content_getter(self) -> Callable[[Any], Any]:
        by_value = issubclass(self.cls, enum.Flag)  # flag combinations have no names
        return operator.attrgetter("value") if by_value else _member_content

    def extras_getter(self) -> Extras | None:
        if self.cls._missing_.__module__ == "enum":  # another may have added the member at the sender only
            return None
        return lambda member: {"value": member._value_} if isinstance(member._value_, str | int) else {}

    def stored_extras_getter(self) -> Extras | None:
        if not issubclass(self.cls, enum.Flag):
            return self.extras_getter()
        bits = _bits_of(self.cls)

        def extras(flag: enum.Flag) -> dict[str, object]:
            own = {name: bit for bit, name in bits.items() if flag._value_ & bit}
            return {"bits": own} if own else {}

        return extras

    def unknown_in(self, content: Any) -> Fields:
        return {}

    def missing_in(self, content: Any) -> list[str]:
        return []

    def corrected(self, content: Any, extras: Mapping[str, Any]) -> Any:
        if "value" in extras and isinstance(content, str) and content not in self.cls.__members__:
            return [extras["value"]]
        if "bits" in extras and issubclass(self.cls, enum.Flag):
            return _renumbered(self.cls, cast("int", content), extras["bits"])
        return content

    def restore(self, content: Any) -> object:
        cls: Any = self.cls
        if isinstance(content, str):
            try:
                return cls[content]
            except KeyError:
                raise KeyError(
                    f"{wire_name(cls)} has no member {content!r:.100} here, but a received or stored value uses it: "
                    "add it to the enum"
                ) from None
        [value] = cast("list[object]", content) if isinstance(content, list) else [content]
        known = cached_members(cls)
        if len(known) > COMBINATIONS_MAX and value not in known:
            # Python caches combinations permanently; newer versions cache even those with unknown bits.
            raise CodecError(
                f"received more than {COMBINATIONS_MAX} combinations of the flag {wire_name(cls)}, "
                "which is the limit: send the flags as an int"
            )
        return cls(value)

    def builder(self, general: Build) -> Build:
        return self.restore

    def construct(self, content: Any) -> object:
        return self.restore(content)


def _bits_of(cls: type[enum.Flag]) -> dict[int, str]:
    """Return the first name of each bit that is a member."""
    members = reversed(list(cls.__members__.items()))
    return dict(sorted({one._value_: name for name, one in members if _is_one_bit(one._value_)}.items()))


def _is_one_bit(value: object) -> bool:
    return isinstance(value, int) and value > 0 and value.bit_count() == 1


def _renumbered(cls: type[enum.Flag], value: int, bits: dict[str, int]) -> int:
    """Return a stored flag's value in today's numbers. An `IntFlag` keeps an unknown member's bit, if that is free."""
    members = cls.__members__
    named = 0
    for name, bit in bits.items():
        if name in members:
            value = value & ~bit
            named = named | members[name]._value_
        elif other := _bits_of(cls).get(bit):
            raise CodecError(
                f"{wire_name(cls)} has no member {name!r:.100} here, and its number {bit} means {other!r}: if the "
                f"member was renamed, keep its former name as an alias"
            )
        elif cast("Any", cls)._boundary_ is cast("Any", enum.Flag)._boundary_:  # such a flag takes no unknown bit
            raise CodecError(
                f"{wire_name(cls)} has no member {name!r:.100} here, but a stored value uses it: add it to the flag"
            )
    return value | named


def _member_content(member: enum.Enum) -> object:
    """Return an enum member's name, or ``[value]`` for one that ``_missing_`` has created."""
    name = getattr(member, "_name_", "")
    return name if type(member)._member_map_.get(name) is member else [member._value_]
