"""The exception hierarchy: messages, and pickling with all fields."""

import pickle

import pytest

from ringcast import errors
from ringcast.errors import (
    MAYBE_EXECUTED,
    NOT_SENT,
    CallError,
    CallTimeout,
    CodecError,
    HandshakeRefused,
    NotAMessage,
    RemoteError,
    RingcastError,
    StaleActivation,
    StoreError,
    Unreachable,
)


def test_a_call_error_says_what_where_and_how_certain() -> None:
    error = Unreachable("nobody hosts X", certainty=NOT_SENT, actor="X['a']", place="routing")
    assert str(error) == "nobody hosts X [routing] (not sent)"
    error.node = "ab12"
    assert str(error) == "nobody hosts X [routing, node ab12] (not sent)"
    for knows in (CallError("node ab12 left", node="ab12"), CallError("lost", node="ab12", place="at node ab12")):
        assert str(knows).count("ab12") == 1
    assert str(CallError("lost")) == "lost (maybe executed)"
    assert str(CallError("lost", node="4711")) == "lost [node 4711] (maybe executed)"
    assert str(CallError("lost", place="on the way", node="4711")) == "lost [on the way, node 4711] (maybe executed)"
    assert str(CallError("node 4711 is lost", node="4711")) == "node 4711 is lost (maybe executed)"
    assert str(StoreError("full", node="4711")) == "full [node 4711] (maybe executed)"
    assert CallError("lost").certainty is MAYBE_EXECUTED
    assert str(StoreError("away", certainty=NOT_SENT)) == "away (not sent)"
    assert StoreError("away").certainty is MAYBE_EXECUTED


@pytest.mark.parametrize(
    "error",
    [
        CallTimeout("late", certainty=NOT_SENT, actor="a", method="m", node="n", place="p"),
        RemoteError("m:T", "text", "traceback"),
        CodecError("no", "args[0]"),
        NotAMessage("x"),
        StaleActivation("old"),
        HandshakeRefused(),
    ],
    ids=lambda error: type(error).__name__,
)
def test_errors_are_pickled_with_their_fields(error: RingcastError) -> None:
    error.add_note("note")
    back = pickle.loads(pickle.dumps(error))
    assert type(back) is type(error)
    assert back.args == error.args or not error.args
    assert vars(back) == vars(error)


def test_rebuilt_takes_any_fields() -> None:
    error = RemoteError.rebuilt("what", {"type_name": "m:T"})
    assert (type(error), error.args, error.type_name) == (RemoteError, ("what",), "m:T")
    assert str(CallError.rebuilt("what", {"certainty": NOT_SENT, "place": None})) == "what (not sent)"
    assert str(CallError("")) == " (maybe executed)"


def test_errors_subclass_their_standard_counterparts() -> None:
    assert issubclass(errors.CallTimeout, TimeoutError)
    assert issubclass(errors.NotAMessage, AttributeError)
