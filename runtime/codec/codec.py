"""`Codec`: msgpack serialization, extended so that values keep their types.

* `extensions`, `records`, `buffers` and `error_parts` split the values that msgpack lacks into simpler parts, which the
  codec packs as an extension's payload. Each nesting level has its own msgpack Packer, because a Packer is not
  reentrant.
* The fast path is one Packer call. Two cases need a second pass, which replaces the value in copies of its containers.
  msgpack writes bytearray and memoryview as bytes, so output that contains a bin marker is checked again. msgpack also
  rejects a str with lone surrogates.
* `pack_parts` keeps large buffers out of the frame, so that the transport can send them without copying.
* Pickle is the fallback for other types, where allowed. Codecs for stored state never allow it.

Object identity is not preserved: a value that occurs twice arrives as two objects. Cyclic values are rejected, as is
nesting deeper than `MAX_DEPTH` extensions or msgpack's limit of 1024 lists and dicts.
"""

from __future__ import annotations

import contextlib
import operator
import uuid
from collections.abc import Callable, Iterable, Sequence
from datetime import date, timedelta
from decimal import Decimal
from typing import Any, cast

import msgpack

from ringcast.errors import CodecError

from ...actors.naming import adopted_names
from ...discovery.msgpack_check import LEVELS
from . import extensions, pickles
from .bounds import Bounds
from .buffers import (
    OUT_OF_BAND,
    has_large_buffer,
    has_large_bytes,
    take_apart_buffer,
)
from .containers import CONTAINERS
from .decoder import Decoder
from .error_parts import EditedError, take_apart_error
from .explain import ACTOR_REFUSED, TOO_DEEP, explain, is_deeper_than
from .extensions import Code, NeedsPickle, TakeApart
from .local_objects import local_reason
from .nesting import MAX_DEPTH, NESTED_FACTOR, check_levels, check_nested_bytes
from .outdated import Outdated
from .record_lists import SHORTEST, CompactFrame, Flatten, RecordList, flattener, replaced
from .records import (
    RECORD_CODES,
    is_frozen_record,
    name_in_messages,
    take_apart_record,
)
from .scripts import Selection, definition_of, script_name
from .segments import as_one_buffer, joined

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations
_Packer, _ExtType, _packb = _msgpack.Packer, _msgpack.ExtType, _msgpack.packb
_new_tuple = cast("Any", tuple).__new__  # creates an ExtType without its slow, validating constructor

_DEPTH_CHECK_AT = 4
"""Extension depth at which a value's remaining depth is measured before packing."""

_PACKER_BUFFER_MAX = 1 << 20
"""Maximum buffer size, in bytes, that a packer may retain between values."""

_REMAINING_DEPTH_MAX = 511
"""Maximum levels of any kind that a value may have below extension depth `_DEPTH_CHECK_AT`."""

_BIN_8, _BIN_16, _BIN_32 = 0xC4, 0xC5, 0xC6
_NOT_PLAIN = frozenset({list, dict, bytearray, memoryview})
_NUMBERS = frozenset({type(None), bool, int, float})
_SCALARS = _NUMBERS | {str}
_IMMUTABLE = _NUMBERS | {str, complex, bytes, uuid.UUID, Decimal, date, timedelta}
_BUILT_IN = _IMMUTABLE | _NOT_PLAIN

MEMBERS = Bounds()
"""The decoding limits for cluster members."""


class _LargeBuffer(Exception):
    """Ends the first attempt of `pack_parts` before a large buffer is copied into the frame."""


class Codec(Decoder):
    """Packs and unpacks the values and frames of one node. Not thread-safe."""

    def __init__(
        self,
        *,
        allow_pickle: bool,
        ref_type: type,
        ref_to_wire: Callable[[Any], list[Any]],
        ref_from_wire: Callable[[list[Any]], object],
        actor_type: type | None = None,
        bounds: Bounds = MEMBERS,
        has_tracebacks: bool = True,
        defines: Selection | None = None,
    ) -> None:
        """Create a codec.

        Args:
            allow_pickle: Whether to pickle unsupported types and load received pickles.
            ref_type: The base class of refs.
            ref_to_wire: Converts a ref to its parts.
            ref_from_wire: Rebuilds a ref from its parts.
            actor_type: The base class of actors. Its subclasses are sent by name, and its instances are rejected.
            bounds: Limits on decoded values.
            has_tracebacks: Whether packed exceptions keep the remote tracebacks attached to them.
            defines: Selects the classes that are sent with their definitions; see `with_scripts`.
        """
        super().__init__(allow_pickle, ref_from_wire, actor_type, bounds)
        self._ref_type = ref_type
        self._ref_to_wire = ref_to_wire
        self._has_tracebacks = has_tracebacks
        self._defines = defines
        self._take_apart: dict[type, TakeApart] = {**extensions.OF_TYPE, **({} if allow_pickle else CONTAINERS)}
        self._take_apart[RecordList] = Code.RECORDS, self._record_list_parts
        self._flatteners: dict[type, tuple[str, Flatten] | None] = {}
        self._with_scripts: dict[bool, Codec] = {}
        self._frozen: dict[type, bool] = {}
        self._pack = self._packer()
        self._packers: list[Callable[[object], bytes]] = []  # for the payloads of extensions, by depth
        self._depth = 0
        self._is_deep = False  # whether a large payload was packed at a depth where `check_nested_bytes` may fail
        self._defined: set[tuple[type, int]] = set()  # script classes whose definition is in this frame, by depth
        self._out_of_band: list[memoryview] | None = None  # collects out-of-band buffers during `pack_parts`
        self._buffer_count = 0  # less than their number if one consists of several `segments`
        self._stops_at_large = False  # true during the first attempt of `pack_parts`
        self._check_surrogates = False  # true while checking each str for lone surrogates

    def with_scripts(self, *, own: bool = True) -> Codec:
        """Return a codec like this one that attaches definitions to the classes of `scripts`, if pickle is allowed.

        Args:
            own: False for a peer that runs this process's script, and so needs only those of other scripts.
        """
        if own not in self._with_scripts and self._allow_pickle:
            self._with_scripts[own] = self._variant(
                allow_pickle=True, defines=script_name if own else adopted_names.get
            )
        return self._with_scripts.get(own, self)

    def _variant(self, *, allow_pickle: bool, defines: Selection | None = None) -> Codec:
        return Codec(
            allow_pickle=allow_pickle,
            ref_type=self._ref_type,
            ref_to_wire=self._ref_to_wire,
            ref_from_wire=self._ref_from_wire,
            actor_type=self._actor_type,
            bounds=self._bounds,
            has_tracebacks=self._has_tracebacks,
            defines=defines,
        )

    @property
    def allows_pickle(self) -> bool:
        """Whether unsupported types are pickled, and pickles are loaded."""
        return self._allow_pickle

    def pack(self, frame: object) -> bytes:
        """Return `frame` as one msgpack object.

        Raises:
            CodecError: If a value cannot be serialized; the path starts with ``frame``. The codec remains usable.
        """
        pack = self._pack
        try:
            data = pack(frame)
            if _BIN_8 in data or len(data) > 255:
                return self._checked(frame, data)
            return data
        except _LargeBuffer:
            raise
        except Exception:
            try:
                return self._pack_slowly(frame)
            except CodecError:
                raise self._explain_frame(frame) from None

    def _checked(self, frame: object, data: bytes) -> bytes:
        """Finish a frame that is long or may contain bytes, as does every frame with a script's definition."""
        self._defined.clear()
        if len(data) > LEVELS:
            self._check_large(frame, data)
            if len(data) > _PACKER_BUFFER_MAX:
                self._pack = self._packer()  # a Packer keeps the largest buffer that it ever needed
        if (_BIN_8 in data or _BIN_16 in data or _BIN_32 in data) and (plain := self._plain(frame)) is not frame:
            return self._pack_plain(plain)
        return data

    def _pack_plain(self, plain: object) -> bytes:
        self._defined.clear()
        try:
            data = self._pack(plain)
        finally:
            self._defined.clear()
        if len(data) > LEVELS:
            self._check_large(plain, data)
        return data

    def _check_large(self, value: object, data: bytes) -> None:
        if self._stops_at_large and len(data) >= OUT_OF_BAND and _BIN_32 in data and has_large_bytes(value):
            raise _LargeBuffer
        check_levels(data)

    def pack_parts(self, frame: object, values: object = None) -> tuple[bytes, list[memoryview]]:
        """Pack `frame` without its large buffers; return the packed bytes and the uncopied buffers.

        Every bytes, bytearray, memoryview, numpy array and pickle of at least `OUT_OF_BAND` bytes is left out. A
        non-contiguous one is copied once. The buffers share the values' memory, so mutating a value before it is sent
        changes the message. A pickle may take several of the returned views; see `segments`.

        Args:
            frame: A list.
            values: The part of the frame that may hold large buffers; defaults to the whole frame. Only two levels are
                searched. A large buffer nested deeper makes the frame be packed twice.

        Raises:
            CodecError: As `pack` does.
        """
        if not has_large_buffer(frame if values is None else values):
            self._stops_at_large = True
            try:
                return self.pack(frame), []
            except _LargeBuffer:
                pass
            finally:
                self._stops_at_large = False
        apart: list[memoryview] = []
        self._out_of_band, self._buffer_count = apart, 0
        try:
            return self._pack_plain(self._plain(frame)), apart
        except Exception:
            apart.clear()
            self._buffer_count = 0
            try:
                return self._pack_slowly(frame), apart
            except CodecError:
                raise self._explain_frame(frame) from None
        finally:
            self._out_of_band = None

    def pack_compact(self, frame: Any, values: Any = None) -> tuple[bytes, list[memoryview]]:
        """Like `pack_parts`, but pack each list of records among `values` as one extension; see `record_lists`."""
        compact, is_scalar = frame, True
        for value in frame if values is None else values:
            kind: object = type(value)  # pyright: ignore[reportUnknownVariableType]
            if kind not in _SCALARS:
                is_scalar = False
                if kind is list and len(value) >= SHORTEST and (records := self._record_list(value)):
                    compact = replaced(compact, value, records)
        if is_scalar:
            return self.pack(frame), []
        if compact is not frame:
            with contextlib.suppress(CodecError):  # raised again below, with a path in the original frame
                head, apart = self.pack_parts(compact, ())
                return CompactFrame(head), apart
        return self.pack_parts(frame, values)

    def pack_lists(self, frame: Any) -> bytes:
        """Like `pack`, which copies all buffers, but pack each list of records in `frame` as one extension."""
        compact = frame
        for value in frame:
            kind: object = type(value)  # pyright: ignore[reportUnknownVariableType]
            if kind is list and len(value) >= SHORTEST and (records := self._record_list(value)):
                compact = replaced(compact, value, records)
        if compact is not frame:
            with contextlib.suppress(CodecError):  # as in `pack_compact`
                return CompactFrame(self.pack(compact))
        return self.pack(frame)

    def _record_list(self, items: list[object]) -> RecordList | None:
        cls = type(items[0])
        if cls not in self._flatteners:
            if cls in _BUILT_IN or not self._is_record(items[0]):
                return None
            name, flatten = name_in_messages(cls, has_pickle=self._allow_pickle), flattener(cls)
            self._flatteners[cls] = (name, flatten) if name and flatten else None
        known = self._flatteners[cls]
        if known is None or operator.countOf(map(type, items), cls) != len(items):
            return None
        content = known[1](items)
        return None if content is None else RecordList(cls, known[0], content)

    def _is_record(self, value: object) -> bool:
        """Return whether `value` is sent as a record. A dataclass may also be an exception or an actor."""
        try:
            return (self._take_apart.get(type(value)) or self._take_apart_for(value))[0] in RECORD_CODES
        except CodecError:
            return False

    def _record_list_parts(self, records: RecordList) -> object:
        parts: list[object] = [records.name, records.content]
        if self._defines and self._defines(records.cls):
            parts.append({"definition": definition_of(records.cls)})
        return parts

    def copy(self, value: object) -> object:
        """Copy `value` for another actor on this node. Immutable values may be shared.

        Raises:
            CodecError: If the value could not be sent to another node either; the path starts with ``value``.
        """
        try:
            return self._copied(value)
        except RecursionError:
            raise CodecError(f"value cannot travel: {TOO_DEEP}", "value") from None
        except CodecError:
            raise self.explain(value, "value") from None

    def _copied(self, value: object) -> object:
        kind = type(value)
        if kind in _IMMUTABLE or isinstance(value, self._ref_type):
            return value
        if kind is tuple:  # e.g. a call's arguments: copy only the mutable items
            items = cast("tuple[object, ...]", value)
            return items if _IMMUTABLE.issuperset(map(type, items)) else tuple(map(self._copied, items))
        # Flat containers of immutable values need no codec.
        if kind is dict:
            mapping = cast("dict[object, object]", value)
            if _IMMUTABLE.issuperset([*map(type, mapping), *map(type, mapping.values())]):
                return mapping.copy()
        elif kind is list:
            elements = cast("list[object]", value)
            if _IMMUTABLE.issuperset(map(type, elements)):
                return elements.copy()
        elif self._is_shareable(value):
            return value
        head, apart = (self.pack_compact if kind is list else self.pack_parts)(value, (value,))
        if not apart:
            return self.unpack(head)
        # Bytes objects are immutable and may be shared; any other memory may not.
        own = [part if type(memoryview(part).obj) is bytes else bytearray(part) for part in joined(apart)]
        return self.unpack_parts(head, own)

    def _is_shareable(self, value: object) -> bool:
        """Return whether `value` is a frozen record of immutable values, of a class known to be serializable."""
        kind = type(value)
        is_frozen = self._frozen.get(kind)
        if is_frozen is None:
            if kind not in self._take_apart:
                return False
            is_frozen = self._frozen[kind] = is_frozen_record(kind)
        return is_frozen and _IMMUTABLE.issuperset(map(type, vars(value).values()))

    def explain(self, value: object, root: str) -> CodecError:
        """Return an error that says which part of `value` cannot be serialized, and why.

        Args:
            value: The value that failed to pack.
            root: The start of the error's path, such as ``args``.
        """
        return self._explain_first({root: value})

    def explain_arguments(self, args: Sequence[Any], kwargs: dict[str, Any]) -> CodecError:
        """Return the error that names the argument which could not be packed: ``args[0]``, ``kwargs['to']``."""
        return self._explain_first({f"args[{n}]": arg for n, arg in enumerate(args)} | {"kwargs": kwargs})

    def _explain_first(self, values: dict[str, Any]) -> CodecError:
        """Explain the first value that fails: to pack, else to unpack, else to pack for a peer without pickle."""
        for refusal in (self._refusal, self._unpack_refusal, self._variant(allow_pickle=False)._refusal):
            for root, value in values.items():
                if refusal(value) is not None:
                    return explain(value, root, refusal)
        root = next(iter(values))
        if is_deeper_than(_REMAINING_DEPTH_MAX, values):  # too deep only together with the frame around it
            return CodecError(f"{root} cannot travel: {TOO_DEEP}", root)
        return explain(values[root], root, self._refusal)

    def _explain_frame(self, frame: object) -> CodecError:
        self._out_of_band, self._stops_at_large = None, False
        return explain(frame, "frame", self._refusal)

    def _unpack_refusal(self, value: object) -> str | None:
        try:
            self.unpack(self._pack_slowly(value))
        except CodecError as error:
            return str(error)
        return None

    def _pack_slowly(self, value: object) -> bytes:
        """Pack `value`, checking every str for lone surrogates. Errors have a reason but no path."""
        self._check_surrogates = True
        try:
            return self._pack_plain(self._plain(value))
        except (CodecError, _LargeBuffer):
            raise
        except RecursionError:
            raise CodecError(TOO_DEEP) from None
        except Exception as error:
            raise CodecError(TOO_DEEP if "recursion limit" in str(error) else str(error)) from error
        finally:
            self._check_surrogates = False

    def _refusal(self, value: object) -> str | None:
        try:
            self._pack_slowly(value)
        except CodecError as error:
            return str(error)
        return None

    def _packer(self) -> Callable[[object], bytes]:
        packer = _Packer(strict_types=True, default=self._encode, buf_size=4096)
        return cast("Callable[[object], bytes]", packer.pack)

    def _encode(self, value: object) -> object:
        """Encode a value that msgpack lacks as an extension, using the packer of the next nesting level."""
        depth = self._depth
        if depth == len(self._packers):
            if depth == MAX_DEPTH:
                raise CodecError(TOO_DEEP)
            self._packers.append(self._packer())
        pack = self._packers[depth]
        code, take_apart = self._take_apart.get(type(value)) or self._take_apart_for(value)
        self._depth = depth + 1
        try:
            if depth == _DEPTH_CHECK_AT and is_deeper_than(_REMAINING_DEPTH_MAX, value):
                # Each packer counts its own levels of lists; together they would overflow the C stack.
                raise CodecError(TOO_DEEP)
            try:
                parts = take_apart(value)
            except NeedsPickle as reason:
                if not self._allow_pickle:
                    raise CodecError(str(reason)) from None
                code, parts = Code.PICKLE, self._pickle(value)
            if self._out_of_band is not None or self._check_surrogates:
                data = pack(self._plain(parts))
            else:
                data = pack(parts)
                if _BIN_8 in data or (len(data) > 255 and (_BIN_16 in data or _BIN_32 in data)):
                    plain = self._plain(parts)
                    if plain is not parts:
                        self._defined.clear()  # the discarded bytes may have held a definition
                        data = pack(plain)
        finally:
            self._depth = depth
        if len(data) > LEVELS:
            self._check_payload(parts, data)
        return _new_tuple(_ExtType, (code, data))

    def _check_payload(self, parts: object, data: bytes) -> None:
        """Check that the receiver will accept a long extension payload."""
        depth = self._depth
        if len(data) > _PACKER_BUFFER_MAX:
            self._packers[depth] = self._packer()
        self._check_large(parts, data)
        if depth >= NESTED_FACTOR:
            self._is_deep = True
        elif depth == 0 and self._is_deep:
            self._is_deep = False
            check_nested_bytes(data)

    def _take_apart_for(self, value: object) -> TakeApart:
        if isinstance(value, EditedError):
            return self._take_apart.get(type(value.error)) or self._take_apart_for(value.error)
        kind = type(value)
        if issubclass(kind, self._ref_type):
            known: TakeApart | None = (Code.REF, self._ref_to_wire)
        elif self._actor_type is not None and issubclass(kind, self._actor_type):
            raise CodecError(ACTOR_REFUSED)
        elif reason := local_reason(kind):
            raise CodecError(reason)
        elif isinstance(value, Outdated):
            value.refuse()
        elif type in kind.__mro__:
            known = Code.CLASS, self._class_parts
        elif kind.__module__ == "freezegun.api":  # its dates stand in for plain ones, also in stored state
            known = extensions.OF_TYPE.get(kind.__mro__[1])
        else:
            known = take_apart_buffer(kind, self._bulk) or self._take_apart_named(kind)
        if known is not None:
            self._take_apart[kind] = known
            return known
        if self._allow_pickle:
            return Code.PICKLE, self._pickle
        raise CodecError(
            f"a {kind.__module__}.{kind.__qualname__} cannot travel without pickle: send plain values, or a "
            "dataclass of a module that both nodes import"
        )

    def _take_apart_named(self, cls: type) -> TakeApart | None:
        """Return the encoder for a record or exception class that the receiver can find by its name."""
        name = name_in_messages(cls, has_pickle=self._allow_pickle)
        if name is None:
            return None
        is_error = BaseException in cls.__mro__
        known = take_apart_error(name, self._has_tracebacks) if is_error else take_apart_record(cls, name)
        if known is None or not (self._defines and self._defines(cls)):
            return known
        code, take_apart = known

        def with_definition(value: object) -> object:
            # Once per depth rather than per frame, because an inner record is decoded before the one around it.
            parts: Any = take_apart(value)
            if (cls, self._depth) in self._defined:
                return parts
            self._defined.add((cls, self._depth))
            return [*parts[:2], dict(*parts[2:], definition=definition_of(cls))]

        return code, with_definition

    def _plain(self, value: object) -> object:
        """Replace values that msgpack would mishandle by extensions, copying the containers that hold them.

        This applies to bytearray, memoryview, str with lone surrogates and, during `pack_parts`, large bytes.
        """
        kind = type(value)
        if kind is list:
            items = cast("list[object]", value)
            if not self._may_need_replacing(items):
                return value
            plain = [item if type(item) in _NUMBERS else self._plain(item) for item in items]
            return value if all(map(operator.is_, plain, items)) else plain
        if kind is dict:
            mapping = cast("dict[object, object]", value)
            if not (self._may_need_replacing(mapping) or self._may_need_replacing(mapping.values())):
                return value
            replaced = {self._plain(key): self._plain(item) for key, item in mapping.items()}
            is_same = all(map(operator.is_, replaced, mapping)) and all(
                map(operator.is_, replaced.values(), mapping.values())
            )
            return value if is_same else replaced
        if kind is bytearray or kind is memoryview:
            return self._encode(value)
        if kind is bytes and self._out_of_band is not None and len(cast("bytes", value)) >= OUT_OF_BAND:
            return self._add_out_of_band([memoryview(cast("bytes", value))], Code.BYTES_APART)
        if kind is str and self._check_surrogates and not _is_utf8(cast("str", value)):
            return self._encode(value)
        return value

    def _may_need_replacing(self, items: Iterable[object]) -> bool:
        kinds = set(map(type, items))
        return (
            not _NOT_PLAIN.isdisjoint(kinds)
            or (self._out_of_band is not None and bytes in kinds)
            or (self._check_surrogates and str in kinds)
        )

    def _goes_out_of_band(self, size: int) -> bool:
        if size >= OUT_OF_BAND and self._stops_at_large:
            raise _LargeBuffer
        return size >= OUT_OF_BAND and self._out_of_band is not None

    def _bulk(self, data: memoryview) -> object:
        return self._add_out_of_band([data], Code.APART) if self._goes_out_of_band(data.nbytes) else bytes(data)

    def _add_out_of_band(self, segments: list[memoryview], code: Code) -> object:
        cast("list[memoryview]", self._out_of_band).extend(segments)
        self._buffer_count += 1
        return _ExtType(int(code), _packb(self._buffer_count - 1))

    def _class_parts(self, cls: type) -> object:
        """Return the wire name of an importable actor class, or the pickle of any other class."""
        is_actor = self._actor_type is not None and issubclass(cls, self._actor_type)
        needs_definition = self._defines and self._defines(cls)
        if is_actor and not needs_definition and (name := name_in_messages(cls, has_pickle=self._allow_pickle)):
            return name
        if not self._allow_pickle:
            raise CodecError(f"of types, only actor classes of a module travel without pickle, and not {cls!r}")
        return self._pickle(cls)

    def _pickle(self, value: object) -> object:
        segments = pickles.dump_segments(value, self._ref_type, self._ref_to_wire, self._actor_type, self._defines)
        if not self._goes_out_of_band(sum(map(len, segments))):
            return b"".join(segments)
        return self._add_out_of_band(as_one_buffer(segments), Code.BYTES_APART)


def _is_utf8(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
