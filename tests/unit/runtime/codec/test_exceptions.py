"""A handler's exception always reaches the caller: as its own type if possible, otherwise as a `RemoteError`."""

# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false, reportUnknownVariableType=false
# pyright: reportUnknownLambdaType=false, reportUnknownParameterType=false, reportAttributeAccessIssue=false

import asyncio
import dataclasses
import threading
import traceback
from typing import Any

import pydantic
import pytest

from ringcast.errors import CallError, CallTimeout, Certainty, CodecError, RemoteError, RingcastError
from ringcast.runtime.codec.codec import Codec
from ringcast.runtime.codec.error_parts import put_together_error
from ringcast.runtime.codec.exceptions import CAUSES_MAX, error_from_wire, error_to_wire
from tests.unit.runtime.codec.samples import make_codec


@pytest.fixture
def codec() -> Codec:
    return Codec(allow_pickle=False, ref_type=Codec, ref_to_wire=lambda ref: [], ref_from_wire=lambda parts: None)


class Plain(Exception):
    pass


class Odd(Exception):
    def __init__(self, a: int, *, b: int) -> None:
        super().__init__(f"{a} and {b}")
        self.a = a


class OddOs(OSError):
    def __init__(self, name: str) -> None:
        super().__init__(5, "broken", name)
        self.name = name


class OddNew(ValueError):
    def __new__(cls, a: int, b: int) -> OddNew:
        return super().__new__(cls, a + b)

    def __init__(self, a: int, b: int) -> None:
        super().__init__(a + b)


class Slotted(Exception):
    __slots__ = ("code", "unset")

    def __init__(self, code: int) -> None:
        super().__init__(f"code {code}")
        self.code = code


class SlottedTwice(Slotted):
    __slots__ = "why"

    def __init__(self) -> None:
        super().__init__(4)
        self.why, self.more = ["a"], "in its dict"


class SaysHow(Exception):
    def __init__(self, a: int, b: int) -> None:
        super().__init__(f"{a}/{b}")
        self.pair = (a, b)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), self.pair


class SaysOther(Exception):
    def __reduce__(self) -> tuple[Any, ...]:
        return ValueError, ("other",)


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    code: int


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no text")


class Busy(CallError):
    pass


def raised(error: BaseException) -> BaseException:
    try:
        raise error
    except BaseException as caught:
        return caught


def over_the_wire(error: BaseException, codec: Codec) -> BaseException:
    wire = codec.unpack(codec.pack(error_to_wire(error, "node-7", codec)))
    return error_from_wire(wire, codec)


@pytest.mark.parametrize(
    "error",
    [
        Plain("text", (1, 2)),
        Plain(),
        Odd(1, b=2),
        OddOs("file"),
        OddNew(1, 2),
        KeyError(("tuple", "key")),
        FileNotFoundError(2, "no such file", "a", None, "b"),
        BlockingIOError(11, "busy"),
        OSError("only text"),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"),
        SyntaxError("bad", ("file.py", 1, 2, "text")),
        ImportError("no", name="mod", path="p"),
        TimeoutError(),
    ],
    ids=repr,
)
def test_an_exception_arrives_as_itself(codec: Codec, error: BaseException) -> None:
    error.extra = [1, (2,)]  # type: ignore[attr-defined]
    backs: list[Any] = [over_the_wire(raised(error), codec), codec.unpack(codec.pack([error]))[0]]
    for back in backs:
        assert type(back) is type(error)
        assert back.args == error.args
        assert str(back) == str(error)
        assert vars(back)["extra"] == [1, (2,)]
        for name in (
            "errno",
            "strerror",
            "filename",
            "filename2",
            "name",
            "path",
            "a",
            "pair",
            "lineno",
            "start",
        ):
            assert getattr(back, name, None) == getattr(error, name, None)


def test_attributes_in_slots_arrive_too(codec: Codec) -> None:
    arrived = error_from_wire(error_to_wire(SlottedTwice(), "n", codec), codec)
    assert type(arrived) is SlottedTwice
    assert (arrived.code, arrived.why, arrived.more) == (4, ["a"], "in its dict")
    assert not hasattr(arrived, "unset")


def test_an_exception_with_custom_reduce_is_rebuilt_by_it(codec: Codec) -> None:
    error = SaysHow(1, 2)
    error.add_note("note")
    back: Any = over_the_wire(raised(error), codec)
    assert type(back) is SaysHow
    assert (str(back), back.pair, back.__notes__[0]) == ("1/2", (1, 2), "note")


class Order(pydantic.BaseModel):
    count: int
    name: str

    @pydantic.field_validator("name")
    @classmethod
    def check(cls, name: str) -> str:
        if not name:
            raise ValueError("no name")
        return name


def test_a_validation_error_of_pydantic_arrives_as_itself(codec: Codec) -> None:
    with pytest.raises(pydantic.ValidationError) as caught:
        Order(count="many", name="")  # type: ignore[arg-type]
    for back in (over_the_wire(caught.value, codec), codec.unpack(codec.pack(caught.value))):
        assert isinstance(back, pydantic.ValidationError)
        assert str(back) == str(caught.value)
        assert [error["loc"] for error in back.errors()] == [("count",), ("name",)]


def test_no_other_method_of_a_class_makes_an_exception() -> None:
    with pytest.raises(CodecError, match="expected its arguments and attributes"):
        put_together_error(pydantic.ValidationError, [[], {}, "mro"])


def test_the_remote_traceback_is_attached(codec: Codec) -> None:
    error = Plain("text")
    error.add_note("my note")
    try:
        try:
            raise ValueError("the cause")
        except ValueError as cause:
            raise error from cause
    except Plain as caught:
        back: Any = over_the_wire(caught, codec)
    assert back.__notes__[0] == "my note"
    assert back.__notes__[1] == back.remote_traceback
    for text in ("node-7", "the cause", "test_exceptions.py", "direct cause"):
        assert text in back.remote_traceback
    assert back.remote_traceback in "".join(traceback.format_exception(back))
    again: Any = over_the_wire(raised(back), codec)
    assert again.__notes__ == ["my note", again.remote_traceback]
    assert "the cause" in again.remote_traceback, "what was known before is in it"


def test_a_traceback_grows_by_what_each_hop_adds(codec: Codec) -> None:
    back: Any = over_the_wire(raised(Plain("text")), codec)
    first = len(back.remote_traceback)
    for _ in range(30):
        back = over_the_wire(raised(back), codec)
    assert len(back.remote_traceback) < 40 * first


def test_a_frozen_exception_arrives_too(codec: Codec) -> None:
    back: Any = over_the_wire(Frozen(3), codec)
    assert isinstance(back, Frozen)
    assert back.code == 3
    assert "node-7" in vars(back)["remote_traceback"]


def test_our_own_errors_keep_their_fields(codec: Codec) -> None:
    error = CallTimeout(
        "too late", certainty=Certainty.EXECUTED, actor="a", method="m", node="n", place="queued behind x"
    )
    error.add_note("note")
    back = over_the_wire(raised(error), codec)
    assert type(back) is CallTimeout
    assert str(back) == str(error)
    assert back.certainty is Certainty.EXECUTED
    assert (back.actor, back.method, back.node, back.place) == ("a", "m", "n", "queued behind x")
    assert back.__notes__[0] == "note"
    assert type(over_the_wire(Busy("full"), codec)) is Busy
    assert over_the_wire(CodecError("no", "args[0]"), codec).path == "args[0]"  # type: ignore[attr-defined]


def test_a_remote_error_stays_one(codec: Codec) -> None:
    back = over_the_wire(raised(RemoteError("m:T", "text", "tb")), codec)
    assert isinstance(back, RemoteError)
    assert (back.type_name, back.message) == ("m:T", "text")


def test_groups_arrive_with_their_members(codec: Codec) -> None:
    back = over_the_wire(raised(ExceptionGroup("g", [ValueError(1), ExceptionGroup("h", [Odd(1, b=2)])])), codec)
    assert isinstance(back, ExceptionGroup)
    assert back.message == "g"
    assert type(back.exceptions[0]) is ValueError
    inner = back.exceptions[1]
    assert isinstance(inner, ExceptionGroup)
    assert type(inner.exceptions[0]) is Odd


@pytest.mark.parametrize(
    "error",
    [
        KeyboardInterrupt("k"),
        SystemExit("k"),
        GeneratorExit("k"),
        asyncio.CancelledError("k"),
        StopIteration("k"),
        StopAsyncIteration("k"),
        BaseExceptionGroup("k", [KeyboardInterrupt()]),
        type("Local", (Exception,), {})("k"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_forbidden_and_unserializable_exceptions_become_remote_errors(codec: Codec, error: BaseException) -> None:
    back = over_the_wire(raised(error), codec)
    assert type(back) is RemoteError
    assert back.type_name == f"{type(error).__module__}:{type(error).__qualname__}"
    assert back.message == str(error)
    assert "node-7" in back.remote_traceback
    assert type(error).__name__ in back.remote_traceback


def test_the_receiver_also_refuses_control_flow_exceptions(codec: Codec) -> None:
    back = error_from_wire(["m:T", "text", "tb", codec.pack(SystemExit(1))], codec)
    assert type(back) is RemoteError


def test_an_exception_that_cannot_print_itself_still_arrives(codec: Codec) -> None:
    wire = error_to_wire(raised(Unprintable()), "n", codec)
    assert "RuntimeError" in str(wire[1])
    assert type(over_the_wire(raised(Unprintable()), codec)) is Unprintable


def test_an_exception_whose_traceback_cannot_be_printed_still_arrives(
    codec: Codec, monkeypatch: pytest.MonkeyPatch
) -> None:
    def broken(*error: object) -> list[str]:
        raise RuntimeError("no")

    monkeypatch.setattr(traceback, "format_exception", broken)
    error = Plain("x")
    error.__context__ = KeyError("only a chain is left to `format_exception`")
    back: Any = over_the_wire(error, codec)
    assert type(back) is Plain
    assert "cannot be printed: RuntimeError" in vars(back)["remote_traceback"]


@pytest.mark.parametrize("wire", [[], ["a", "b"], ["m:T", "x", "tb", b"\xc1"], ["m:T", "x", "tb", b"\x01"]])
def test_a_malformed_failure_is_a_remote_error(codec: Codec, wire: list[Any]) -> None:
    assert type(error_from_wire(wire, codec)) is RemoteError


def test_a_failure_that_is_too_deep_to_print_is_a_remote_error(codec: Codec) -> None:
    assert type(error_from_wire(codec.unpack(b"\x91" * 1020 + b"\x00"), codec)) is RemoteError


def test_notes_that_are_no_list_are_replaced(codec: Codec) -> None:
    error = Plain("x")
    error.__notes__ = "odd"  # type: ignore[assignment]
    back = over_the_wire(error, codec)
    assert len(back.__notes__) == 1


def test_every_ringcast_error_travels(codec: Codec) -> None:
    def below(cls: type[RingcastError]) -> list[type[RingcastError]]:
        return [cls, *(deeper for sub in cls.__subclasses__() for deeper in below(sub))]

    for cls in below(RingcastError):
        if cls.__module__ == "ringcast.errors":
            back = over_the_wire(cls.rebuilt("what", {"field": (1,)}), codec)
            assert type(back) is cls
            assert back.args == ("what",)
            assert vars(back)["field"] == (1,)


def rebuild_sdk_error(code: int) -> SdkError:
    return SdkError(code=code)


class SdkError(Exception):
    def __init__(self, *, code: int) -> None:
        super().__init__(f"code {code}")
        self.code = code

    def __reduce__(self) -> tuple[Any, ...]:
        return rebuild_sdk_error, (self.code,)


class WrongReduce(SdkError):
    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.code,)


@pytest.mark.parametrize("has_pickle", [False, True])
@pytest.mark.parametrize("cause", [None, KeyError("why")])
@pytest.mark.parametrize("cls", [SdkError, WrongReduce])
def test_the_class_stays_whatever_reduce_returns(cls: type[SdkError], cause: KeyError | None, has_pickle: bool) -> None:
    error = cls(code=7)
    error.add_note("note")
    error.__cause__ = cause
    back: Any = over_the_wire(error, make_codec(has_pickle))
    assert (type(back), str(back), back.code, back.__notes__[0]) == (cls, "code 7", 7, "note")
    assert repr(back.__cause__) == repr(cause)


def test_a_reduce_that_needs_pickle_is_ignored_for_failures_only(codec: Codec) -> None:
    assert type(over_the_wire(SaysOther(), codec)) is SaysOther
    with pytest.raises(CodecError, match="without pickle"):
        codec.pack(SaysOther())


@pytest.mark.parametrize("cls", [Plain, type("ByValue", (Exception,), {})])
def test_parts_that_cannot_be_packed_are_left_out_and_named(cls: type[Exception]) -> None:
    lock = threading.Lock()
    error = cls("text", lock)
    vars(error).update(status=404, pool=[lock])
    error.__cause__ = OSError(2, "gone")
    group: Any = over_the_wire(ExceptionGroup("all", [error]), make_codec(True))
    [back] = group.exceptions
    assert (type(back), back.args, back.status, back.__cause__.errno) == (cls, ("text", repr(lock)), 404, 2)
    assert not hasattr(back, "pool")
    assert "args[1] cannot travel" in back.__notes__[0]
    assert "pool[0] cannot travel" in back.__notes__[1]
    assert vars(error) == {"status": 404, "pool": [lock]}


def test_parts_whose_class_the_caller_lacks_are_left_out(codec: Codec, monkeypatch: pytest.MonkeyPatch) -> None:
    error = ExceptionGroup("all", [Odd(1, b=2), Plain()])
    vars(error)["order"] = Order(count=1, name="tea")
    error.__cause__ = Odd(3, b=4)
    wire = error_to_wire(error, "n", codec)
    monkeypatch.delitem(globals(), "Odd")
    monkeypatch.delitem(globals(), "Order")
    back: Any = error_from_wire(wire, codec)
    assert [type(member) for member in back.exceptions] == [RemoteError, Plain]
    assert (back.exceptions[0].message, back.__cause__.message) == ("1 and 2", "3 and 4")
    assert back.__notes__[0].startswith("Left out of this exception: order")


def test_causes_are_bounded_and_withheld_with_the_traceback(codec: Codec) -> None:
    error = Plain("text")
    error.__cause__ = error
    chain = [over_the_wire(error, codec)]
    while (cause := chain[-1].__cause__) is not None:
        chain.append(cause)
    assert len(chain) == CAUSES_MAX + 1
    error.__cause__ = Plain("internal detail")
    assert b"internal detail" not in codec.pack(error_to_wire(error, "n", codec, has_traceback=False))
