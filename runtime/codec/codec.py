"""`Codec`: msgpack serialization, extended so that values keep their types.

* `extensions`, `records`, `buffers` and `exceptions` split the values that msgpack lacks into simpler parts, which the
  codec packs as an extension's payload. Each nesting level has its own msgpack Packer, because a Packer is not
  reentrant.
* The fast path is one Packer call. Two cases need a second pass, which replaces the value in copies of its containers.
  msgpack writes bytearray and memoryview as bytes, so output that contains a bin marker is checked again. msgpack also
  rejects a str with lone surrogates.
* `pack_parts` keeps large buffers out of the frame, so that the transport can send them without copying.
* Pickle is the fallback for other types, where allowed. Codecs for stored state never allow it.

Object identity is not preserved: a value that occurs twice arrives as two objects. Cyclic values are rejected, as is
nesting deeper than `MAX_DEPTH` extensions or msgpack's limit of 1024 lists and dicts.

Input is never trusted. `unpack` raises only `CodecError`, and imports no module unless pickle is allowed. A decoded
value takes at most `EXPANSION` times its packed size, and briefly eight times more for nested extensions. To ensure
this, declared lengths are checked before allocation (see `msgpack_check`) and each extension's parts are type-checked.
`Bounds` sets tighter limits for non-members.
"""

from __future__ import annotations

import operator
import uuid
from collections.abc import Callable, Iterable, Sequence
from datetime import date, timedelta
from decimal import Decimal
from typing import Any, cast

import msgpack

from ringcast.errors import CodecError

from ...actors.naming import find_class, travels_by_value, wire_name
from ...discovery.msgpack_check import EXPANSION, LEVELS, SMALL, check_msgpack
from . import extensions, pickles
from .bounds import Bounds
from .buffers import (
    BUFFER_CODES,
    OUT_OF_BAND,
    has_large_buffer,
    put_together_buffer,
    put_together_bytes,
    take_apart_buffer,
)
from .classes import ClassResolver
from .constructors import construct_error, construct_record
from .decoded_size import weigh
from .exceptions import put_together_error, take_apart_error
from .explain import ACTOR_REFUSED, TOO_DEEP, explain, is_deeper_than
from .extensions import Code, TakeApart
from .records import RECORD_CODES, is_frozen_record, put_together_record, take_apart_record
from .unpacker import FrameUnpacker, may_declare_long_list

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations
_Packer, _Unpacker, _ExtType = _msgpack.Packer, _msgpack.Unpacker, _msgpack.ExtType
_packb, _unpackb = _msgpack.packb, _msgpack.unpackb

MAX_DEPTH = 100
"""Maximum nesting of extensions. Each level uses stack at both ends: 40 kB in msgpack's decoder."""

_STACK_LEVELS = 8
"""Levels decoded by `unpackb`, which is fast but uses the C stack. Deeper levels use an Unpacker on the heap."""

_DEPTH_CHECK_AT = 4
"""Extension depth at which a value's remaining depth is measured before packing."""

_PACKER_BUFFER_MAX = 1 << 20
"""Maximum buffer size, in bytes, that a packer may retain between values."""

MAX_FRAME_BYTES = 1 << 27
"""Default limit on the bytes that a link buffers for one frame. Out-of-band buffers do not count."""

_REMAINING_DEPTH_MAX = 511
"""Maximum levels of any kind that a value may have below extension depth `_DEPTH_CHECK_AT`."""

_READ_SIZE = 1 << 14
"""Initial buffer size of an unpacker in bytes; msgpack's default is 1 MiB."""

_NESTED_FACTOR, _NESTED_BYTES = 8, 1 << 20
"""Nested extension payloads may total `_NESTED_FACTOR` times the outermost payload, plus `_NESTED_BYTES`."""

_BIN_8, _BIN_16, _BIN_32 = 0xC4, 0xC5, 0xC6
_NOT_PLAIN = frozenset({list, dict, bytearray, memoryview})
_NUMBERS = frozenset({type(None), bool, int, float})
_IMMUTABLE = _NUMBERS | {str, complex, bytes, uuid.UUID, Decimal, date, timedelta}

Buffer = bytes | bytearray | memoryview

MEMBERS = Bounds()
"""The decoding limits for cluster members."""


class Codec:
    """Packs and unpacks the values and frames of one node. Not thread-safe.

    Attributes:
        failure: Why part of the last frame could not be decoded, or None. An unknown class must not break the link, so
            the hooks of `unpacker` substitute None for the value and record the error here. Call `take_failure` after
            reading each frame and before using it. `unpack` raises the error instead.
    """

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
        """
        self.failure: CodecError | None = None
        self._allow_pickle = allow_pickle
        self._ref_type = ref_type
        self._ref_to_wire = ref_to_wire
        self._ref_from_wire = ref_from_wire
        self._actor_type = actor_type
        self._has_tracebacks = has_tracebacks
        self._take_apart: dict[type, TakeApart] = dict(extensions.OF_TYPE)
        self._frozen: dict[type, bool] = {}
        self._resolve_class = ClassResolver(may_import=allow_pickle, own_only=bounds.is_for_own_classes).resolve
        self._pack = self._packer()
        self._packers: list[Callable[[object], bytes]] = []  # for the payloads of extensions, by depth
        self._depth = 0
        self._decode_depth = 0
        self._bounds = bounds
        self._levels = min(MAX_DEPTH, bounds.levels)
        self._pairs_hook = None if bounds.hashed is None else self._dict
        self._nested = self._nested_max = 0
        self._out_of_band: list[memoryview] | None = None  # collects out-of-band buffers during `pack_parts`
        self._check_surrogates = False  # true while checking each str for lone surrogates
        self._received: Sequence[Buffer] = ()
        self._put_together: dict[int, Callable[[Any], object]] = {
            **extensions.PUT_TOGETHER,
            **{code: self._record_reader(code) for code in RECORD_CODES},
            **{code: _buffer_reader(code) for code in BUFFER_CODES},
            Code.EXCEPTION: self._error,
            Code.APART: self._received_buffer,
            Code.BYTES_APART: self._bytes_apart,
            Code.REF: ref_from_wire,
            Code.PICKLE: self._unpickle,
            Code.CLASS: self._class_from,
        }
        if bounds.hashed is not None:
            for code in (Code.SET, Code.FROZENSET):
                self._put_together[code] = self._set_reader(self._put_together[code])

    def pack(self, frame: object) -> bytes:
        """Return `frame` as one msgpack object.

        Raises:
            CodecError: If a value cannot be serialized; the path starts with ``frame``. The codec remains usable.
        """
        pack = self._pack
        try:
            data = pack(frame)
        except Exception:
            try:
                return self._pack_slowly(frame)
            except CodecError:
                raise self.explain(frame, "frame") from None
        if _BIN_8 in data or (len(data) > 255 and (_BIN_16 in data or _BIN_32 in data)):
            if len(data) > _PACKER_BUFFER_MAX:
                self._pack = self._packer()  # a Packer keeps the largest buffer that it ever needed
            plain = self._plain(frame)
            if plain is not frame:
                return self._pack(plain)
        return data

    def pack_parts(self, frame: object, values: object = None) -> tuple[bytes, list[memoryview]]:
        """Pack `frame` without its large buffers; return the packed bytes and the uncopied buffers.

        Every bytes, bytearray, memoryview and numpy array of at least `OUT_OF_BAND` bytes is left out. A non-contiguous
        one is copied once. The buffers share the values' memory, so mutating a value before it is sent changes the
        message.

        Args:
            frame: A list.
            values: The part of the frame that may hold large buffers; defaults to the whole frame. Only two levels are
                searched. A large buffer nested deeper makes the frame be packed twice.

        Raises:
            CodecError: As `pack` does.
        """
        if not has_large_buffer(frame if values is None else values):
            data = self.pack(frame)
            if len(data) < OUT_OF_BAND:
                return data, []
        apart: list[memoryview] = []
        self._out_of_band = apart
        try:
            return self._pack(self._plain(frame)), apart
        except Exception:
            apart.clear()
            try:
                return self._pack_slowly(frame), apart
            except CodecError:
                self._out_of_band = None
                raise self.explain(frame, "frame") from None
        finally:
            self._out_of_band = None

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
        head, apart = self.pack_parts(value, (value,))
        # Bytes objects are immutable and may be shared; any other memory may not.
        own = [part if type(part.obj) is bytes else bytearray(part) for part in apart]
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
        return explain(value, root, self._refusal)

    def explain_arguments(self, args: Sequence[Any], kwargs: dict[str, Any]) -> CodecError:
        """Return the error that names the argument which could not be packed: ``args[0]``, ``kwargs['to']``."""
        for position, arg in enumerate(args):
            try:
                self.pack(arg)
            except CodecError:
                return self.explain(arg, f"args[{position}]")
        return self.explain(kwargs, "kwargs")

    def unpack(self, data: bytes | memoryview) -> Any:
        """Decode the output of `pack`.

        Raises:
            CodecError: If `data` is malformed, or names a class that this node does not have.
        """
        self.failure = None
        try:
            self.admit(data)
            value = self._unpack_at(0, data, is_admitted=True)
        except CodecError:
            self.failure = None
            raise
        except Exception as error:
            raise self.take_failure() or CodecError(f"the received bytes are not a packed value: {error!r}") from error
        if self.failure is not None:
            raise cast("CodecError", self.take_failure())
        return value

    def unpack_parts(self, head: bytes | memoryview, buffers: Sequence[Buffer]) -> Any:
        """Decode the output of `pack_parts`, reusing `buffers` without copying.

        A bytes or bytearray value is the buffer itself if the types match. A numpy array or memoryview shares the
        buffer's memory, and is writable if the buffer is.

        Raises:
            CodecError: As `unpack` does.
        """
        self._received = buffers
        try:
            return self.unpack(head)
        finally:
            self._received = ()

    def unpacker(self, max_frame_bytes: int = MAX_FRAME_BYTES, max_list: int | None = None) -> FrameUnpacker:
        """Return a streaming unpacker with this codec's hooks, for use by one link.

        If the unpacker raises, the stream is invalid and the link must close. Call `take_failure` after each frame.

        Args:
            max_frame_bytes: Maximum undecoded bytes to buffer.
            max_list: Maximum list length. With None, input must pass `check_msgpack` before it is fed.
        """
        return cast(
            "FrameUnpacker",
            _Unpacker(
                ext_hook=self._decode,
                strict_map_key=False,
                use_list=True,
                max_buffer_size=max_frame_bytes,
                read_size=min(max_frame_bytes, _READ_SIZE),
                max_array_len=max_frame_bytes if max_list is None else max_list,
                object_pairs_hook=self._pairs_hook,
            ),
        )

    def admit(self, data: bytes | memoryview) -> None:
        """Validate packed bytes before any value is built from them.

        Raises:
            ValueError: If a declared length exceeds the data.
            CodecError: If the decoded value would exceed the memory bound.
        """
        bounds = self._bounds
        if bounds.levels < LEVELS:
            check_msgpack(data, max(bounds.levels - self._decode_depth, 0))
        elif len(data) > SMALL and may_declare_long_list(data):
            check_msgpack(data)
        limit = bounds.decoded_bytes
        if limit is None or self._decode_depth or len(data) * EXPANSION <= limit:
            return
        if weigh(bytes(data), limit) > limit:
            raise CodecError(
                f"it would take more than {limit} bytes of memory here, the limit for a client's message: "
                f"send less at once, or raw bytes, or raise NodeConfig(client_decoded_bytes=…)"
            )

    def take_failure(self) -> CodecError | None:
        """Return and clear the decoding error of the last frame, if any."""
        failure, self.failure = self.failure, None
        return failure

    def _pack_slowly(self, value: object) -> bytes:
        """Pack `value`, checking every str for lone surrogates. Errors have a reason but no path."""
        self._check_surrogates = True
        try:
            return self._pack(self._plain(value))
        except CodecError:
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
        if depth == MAX_DEPTH:
            raise CodecError(TOO_DEEP)
        if depth == len(self._packers):
            self._packers.append(self._packer())
        pack = self._packers[depth]
        kind = type(value)
        code, take_apart = self._take_apart.get(kind) or self._take_apart_for(kind)
        self._depth = depth + 1
        try:
            if depth == _DEPTH_CHECK_AT and is_deeper_than(_REMAINING_DEPTH_MAX, value):
                # Each packer counts its own levels of lists; together they would overflow the C stack.
                raise CodecError(TOO_DEEP)
            parts = take_apart(value)
            if self._out_of_band is not None or self._check_surrogates:
                data = pack(self._plain(parts))
            else:
                data = pack(parts)
                if _BIN_8 in data or _BIN_16 in data or _BIN_32 in data:
                    plain = self._plain(parts)
                    if plain is not parts:
                        data = pack(plain)
        finally:
            self._depth = depth
        if len(data) > _PACKER_BUFFER_MAX:
            self._packers[depth] = self._packer()
        return _ExtType(code, data)

    def _take_apart_for(self, kind: type) -> TakeApart:
        if issubclass(kind, self._ref_type):
            known: TakeApart | None = (Code.REF, self._ref_to_wire)
        elif self._actor_type is not None and issubclass(kind, self._actor_type):
            raise CodecError(ACTOR_REFUSED)
        elif type in kind.__mro__:
            known = Code.CLASS, self._class_parts
        else:
            known = (
                take_apart_buffer(kind, self._bulk)
                or take_apart_error(kind, self._has_tracebacks)
                or take_apart_record(kind)
            )
        if known is not None:
            self._take_apart[kind] = known
            return known
        if self._allow_pickle:
            return Code.PICKLE, self._pickle
        raise CodecError(
            f"a {kind.__module__}.{kind.__qualname__} cannot travel without pickle: send plain values, or a "
            "dataclass of a module that both nodes import"
        )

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
            return self._add_out_of_band(memoryview(cast("bytes", value)), Code.BYTES_APART)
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

    def _bulk(self, data: memoryview) -> object:
        if self._out_of_band is not None and data.nbytes >= OUT_OF_BAND:
            return self._add_out_of_band(data, Code.APART)
        return bytes(data)

    def _add_out_of_band(self, data: memoryview, code: Code) -> object:
        apart = cast("list[memoryview]", self._out_of_band)
        apart.append(data)
        return _ExtType(int(code), _packb(len(apart) - 1))

    def _class_parts(self, cls: type) -> str | bytes:
        """Return the wire name of an importable actor class, or the pickle of any other class."""
        is_named = self._actor_type is not None and issubclass(cls, self._actor_type) and not travels_by_value(cls)
        if is_named and find_class(name := wire_name(cls)) is cls:
            return name
        if not self._allow_pickle:
            raise CodecError(f"of types, only actor classes of a module travel without pickle, and not {cls!r}")
        return self._pickle(cls)

    def _class_from(self, parts: str | bytes) -> object:
        if not isinstance(parts, str):
            return self._unpickle(parts)
        cls = self._resolve_class(parts)
        if self._actor_type is None or not issubclass(cls, self._actor_type):
            raise CodecError(f"{cls!r} was sent as an actor class, but is not one on this node")
        return cls

    def _pickle(self, value: object) -> bytes:
        return pickles.dumps(value, self._ref_type, self._ref_to_wire, self._actor_type)

    def _unpack_at(self, depth: int, data: bytes | memoryview, is_admitted: bool = False) -> Any:
        if not is_admitted:
            self.admit(data)
        if depth < _STACK_LEVELS:
            if self._pairs_hook is None:
                return _unpackb(data, ext_hook=self._decode, strict_map_key=False, use_list=True)
            return _unpackb(
                data,
                ext_hook=self._decode,
                strict_map_key=False,
                use_list=True,
                object_pairs_hook=self._pairs_hook,
            )
        unpacker = self.unpacker(len(data) or 1)
        unpacker.feed(data)
        value = unpacker.unpack()
        if unpacker.tell() != len(data):
            raise CodecError("an extension holds more than one object")
        return value

    def _decode(self, code: int, data: bytes) -> object:
        """Decode an extension. On error, return None and record the error in `failure`."""
        if self.failure is not None:
            return None
        depth = self._decode_depth
        self._decode_depth = depth + 1
        if depth == 0:
            self._nested, self._nested_max = 0, len(data) * _NESTED_FACTOR + _NESTED_BYTES
        self._nested += len(data)
        try:
            if depth >= self._levels or self._nested > self._nested_max:
                raise CodecError(TOO_DEEP)
            parts = self._unpack_at(depth, data)
            if self.failure is not None:
                return None
            if type(parts) not in extensions.PARTS[code]:
                raise CodecError(
                    f"a value of extension {_code_name(code)} has a payload of the wrong type, {type(parts).__name__}"
                )
            return self._put_together[code](parts)
        except CodecError as error:
            self.failure = error
        except Exception as error:
            self.failure = CodecError(f"a value of extension {_code_name(code)} is malformed: {error!r}")
        finally:
            self._decode_depth = depth
            self._nested -= len(data)
        return None

    def _dict(self, pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
        """Build a dict from a peer that might have crafted colliding keys."""
        try:
            self._bounds.check_hashed([key for key, _ in pairs])
        except CodecError as error:
            self.failure = self.failure or error
            return {}
        return dict(pairs)

    def _set_reader(self, make: Callable[[Any], object]) -> Callable[[Any], object]:
        def read(parts: Any) -> object:
            self._bounds.check_hashed(parts)
            return make(parts)

        return read

    def _record_reader(self, code: int) -> Callable[[Any], object]:
        make = construct_record if self._bounds.is_for_own_classes else put_together_record
        return lambda parts: make(code, self._resolve_class(parts[0]), parts[1])

    def _error(self, parts: Any) -> object:
        make = construct_error if self._bounds.is_for_own_classes else put_together_error
        return make(self._resolve_class(parts[0]), parts[1])

    def _received_buffer(self, number: Any) -> memoryview:
        if not 0 <= number < len(self._received):
            raise CodecError(f"buffer {number!r} of the frame did not come with it")
        return memoryview(cast("bytes", self._received[number])).cast("B")

    def _bytes_apart(self, number: Any) -> object:
        return put_together_bytes(self._received_buffer(number))

    def _unpickle(self, data: Any) -> object:
        if not self._allow_pickle:
            raise CodecError("a pickled value was received, but this node does not allow pickle")
        return pickles.loads(data, self._ref_from_wire)


def _buffer_reader(code: int) -> Callable[[Any], object]:
    return lambda parts: put_together_buffer(code, parts)


def _is_utf8(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def _code_name(code: int) -> str:
    try:
        return f"{code} ({Code(code).name.lower()})"
    except ValueError:
        return f"{code} (unknown to this node)"
