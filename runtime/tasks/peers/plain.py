"""`Plain`: converts chunks and results for a pair of nodes that do not exchange pickles.

A node always talks to its own workers in pickles that it has made itself. Between such a pair, a function is only a
name that the runner has declared with `task`, and values are encoded as in actors' messages.
"""

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError, RingcastError

from ...codec.exceptions import error_from_wire, error_to_wire
from ...workers.callables import is_async, unwrapped
from ...workers.execution import Order, Refusal, Refused, load_call
from ...workers.packing.packer import Packer
from ...workers.packing.variables import address_of_variable, pickling
from ...workers.payloads import FILE_BYTES, Payload
from ..options import declared

if TYPE_CHECKING:
    from ...codec.codec import Codec


class Plain:
    """Converts between one node's payloads and plain values."""

    def __init__(self, packer: Packer, codec: Codec, variables: tuple[ContextVar[Any], ...]) -> None:
        """Use a `codec` without pickle. The node carries `variables`."""
        self._variables = variables
        self._packer = packer
        self._codec = codec

    def encode_order(self, order: Order) -> Order:
        """Convert an order for sending, up to the first task that needs pickle. Raise `Refused` if none is left."""
        calls: list[bytes] = []
        carried = b""
        try:
            carried = self._encode_carried(order.carried)
            function = self._packer.load(order.function)
            for payload in order.payloads:
                called, args, kwargs = load_call(self._packer, order, function, payload)
                _, bound, keywords = unwrapped(called)
                calls.append(self._codec.pack([[*bound, *args], keywords | kwargs]))
        except RingcastError as error:
            if not calls:
                raise Refused(Refusal(1, str(error))) from None
        return order._replace(function=None, payloads=calls, carried=carried)

    def decode_order(self, order: Order, *, is_for_loop: bool) -> Order:
        """Convert a received order, or raise `Refused`."""
        function = declared(order.name)
        count = len(order.payloads)
        if function is None or is_async(function) != is_for_loop:
            reason = "without pickle it runs only functions declared with @task in modules that it has imported"
            raise Refused(Refusal(count, reason, is_forbidden=True))
        payloads: list[bytes] = []
        packed = None
        carried = b""
        try:
            carried = self._decode_carried(order.carried)
            with pickling(self._variables):
                packed = self._packer.pack(function)
            for call in order.payloads:
                args, kwargs = self._codec.unpack(call)
                payloads.append(self._packer.pack((None, args, kwargs)))
        except CodecError as error:
            if not payloads:
                raise Refused(Refusal(1, str(error))) from None
        # Every field that a worker would unpickle is replaced, whatever the sender has put there.
        return order._replace(
            function=packed, payloads=payloads, is_map=False, keep=False, initializer=None, carried=carried
        )

    def _encode_carried(self, carried: bytes) -> bytes:
        """Return the values of carried variables by name, and no longer by their addresses on this node."""
        if not carried:
            return b""
        return self._codec.pack({address.name: value for address, value in self._packer.load(carried)})

    def _decode_carried(self, carried: bytes) -> bytes:
        if not carried:
            return b""
        by_name = self._codec.unpack(carried)
        values = [(address_of_variable(one), by_name[one.name]) for one in self._variables if one.name in by_name]
        return self._packer.pack(values)

    def encode_result(self, result: Payload) -> Payload:
        """Convert a result for sending."""
        if result.__class__ is dict:
            return _recode_failure(result, self._packer.load_error(result), self._codec)
        try:
            return self._codec.pack(self._packer.load(result))
        except RingcastError as error:
            return {"error": error_to_wire(error, self._packer.node, self._codec)}

    def decode_result(self, result: Payload, *, keep: bool) -> Payload:
        """Convert a received result. A kept one stays on this node, which could not fetch it later."""
        if result.__class__ is dict:
            return _recode_failure(result, error_from_wire(result["error"], self._codec), self._packer)
        try:
            value = self._codec.unpack(result)
            return self._packer.dump(value, file_bytes=0 if keep else FILE_BYTES).payload
        except CodecError as error:
            return self._packer.dump_error(error)


def _recode_failure(failure: Payload, error: BaseException, codec: Any) -> Payload:
    """Return a failure with its original description, and its exception serialized by `codec`."""
    description = failure["error"][:3]
    serialized = error_to_wire(error, "", codec, has_traceback=False)[3]
    return {"error": [*description, serialized]}
