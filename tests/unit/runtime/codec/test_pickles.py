"""The pickle fallback: what it carries, what it refuses, and what it imports."""

# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false, reportUnknownVariableType=false
# pyright: reportUnknownLambdaType=false, reportUnknownParameterType=false, reportAttributeAccessIssue=false

import asyncio
import collections
import dataclasses
import io
import pathlib
import subprocess
import sys
import threading
import types
from typing import Any

import numpy as np
import pytest

from ringcast.actors.context import Context
from ringcast.errors import CodecError
from ringcast.runtime.codec.buffers import OUT_OF_BAND
from ringcast.runtime.codec.codec import Codec
from ringcast.runtime.codec.extensions import Code
from tests.unit.runtime.codec.samples import ROOT, FakeActor, FakeRef, MyStr, Reduced, extension, generator, same


def test_unknown_types_are_pickled_where_that_is_allowed(pickling: Codec) -> None:
    values: list[Any] = [
        MyStr("x"),
        collections.OrderedDict(a=1),
        collections.deque([1], 5),
        Reduced(1),
        int,
        Ellipsis,
    ]
    back = pickling.unpack(pickling.pack(values))
    assert same(back, values)
    assert pickling.unpack(pickling.pack(lambda: 41))() == 41
    big = collections.deque([b"x" * OUT_OF_BAND])
    head, apart = pickling.pack_parts([big])
    assert len(apart) == 1
    assert pickling.unpack_parts(head, apart) == [big]


@pytest.mark.parametrize("size", [4, OUT_OF_BAND])
def test_a_read_only_array_in_a_pickled_object_arrives_writable(pickling: Codec, size: int) -> None:
    array = np.frombuffer(bytes(range(4)) * size, "u1").reshape(2, -1).T
    (back,) = pickling.unpack_parts(*pickling.pack_parts([types.SimpleNamespace(array=array)]))
    assert np.array_equal(back.array, array)
    assert back.array.flags.writeable
    assert back.array.flags.f_contiguous


def test_types_of_a_function_travel_by_value_only_with_pickle(codec: Codec, pickling: Codec) -> None:
    @dataclasses.dataclass
    class Local:
        x: int

    class LocalError(Exception):
        pass

    assert pickling.unpack(pickling.pack(Local(1))) == Local(1)
    for value in (Local(1), LocalError()):
        with pytest.raises(CodecError, match="without pickle"):
            codec.pack(value)


def test_types_that_their_name_does_not_find_are_unknown(codec: Codec) -> None:
    hidden = dataclasses.make_dataclass("Hidden", ["x"])
    hidden.__module__ = __name__
    broken = type("Broken", (Exception,), {"__module__": __name__})
    for value in (hidden(1), broken()):
        with pytest.raises(CodecError, match="without pickle"):
            codec.pack(value)


def test_refs_inside_pickles_are_bound_at_the_receiver(pickling: Codec) -> None:
    back = pickling.unpack(pickling.pack(collections.deque([FakeRef("r")])))
    assert back == collections.deque([FakeRef("r")])


@pytest.mark.parametrize(
    ("value", "says"),
    [
        (collections.deque([threading.Lock()]), "threading.Lock"),
        (collections.deque([threading.local()]), "cannot be pickled"),
        (collections.deque([FakeActor()]), "self.context.me"),
        (collections.deque([io.FileIO(0, closefd=False)]), "open file"),
        (collections.deque([asyncio.Event()]), "an asyncio.Event cannot travel"),
        (Context(FakeActor()), "self.context.me"),  # type: ignore[arg-type]  # pyright: ignore
        (generator(), "generator"),
    ],
)
def test_forbidden_objects_are_not_pickled(pickling: Codec, value: Any, says: str) -> None:
    with pytest.raises(CodecError, match=says):
        pickling.pack([value])


def test_memory_files_may_be_pickled(pickling: Codec) -> None:
    assert pickling.unpack(pickling.pack(io.BytesIO(b"x"))).getvalue() == b"x"


def test_a_pickle_that_does_not_load_is_a_codec_error(pickling: Codec) -> None:
    for data in (b"\x80\x04garbage", b"cnowhere\nThing\n."):
        with pytest.raises(CodecError, match="does not load"):
            pickling.unpack(extension(Code.PICKLE, data))
    # A persistent id of a class that no module here has.
    data = b"(Vclass\nVnowhere:Thing\ntQ."
    with pytest.raises(CodecError, match="nowhere:Thing"):
        pickling.unpack(extension(Code.PICKLE, data))


def test_modules_are_imported_for_a_peer_only_where_it_may_pickle(
    codec: Codec, pickling: Codec, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "far_colors.py").write_text("import enum\nclass Color(enum.Enum):\n    RED = 1\n")
    monkeypatch.syspath_prepend(tmp_path)
    data = extension(Code.ENUM, ["far_colors:Color", "RED"])
    with pytest.raises(CodecError, match="far_colors"):
        codec.unpack(data)
    assert "far_colors" not in sys.modules
    assert pickling.unpack(data).name == "RED"
    monkeypatch.delitem(sys.modules, "far_colors")


@pytest.mark.slow
@pytest.mark.thorough
def test_a_class_of_an_importable_script_is_pickled_by_its_name(
    pickling: Codec, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = tmp_path / "codec_script.py"
    script.write_text(
        "import collections, sys, ringcast.runtime.codec.codec as c\n"
        "class Thing:\n"
        "    def __init__(self):\n"
        "        self.x = 1\n"
        "if __name__ == '__main__':\n"
        "    codec = c.Codec(allow_pickle=True, ref_type=c.Codec, ref_to_wire=list, ref_from_wire=list)\n"
        "    sys.stdout.write(codec.pack([Thing(), Thing]).hex())\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    sent = subprocess.run(
        [sys.executable, str(script)],
        capture_output=True,
        text=True,
        check=True,
        env={"PYTHONPATH": str(ROOT)},
        timeout=60,
    ).stdout
    thing, cls = pickling.unpack(bytes.fromhex(sent))
    assert cls is sys.modules["codec_script"].Thing
    assert type(thing) is cls
    assert thing.x == 1
    monkeypatch.delitem(sys.modules, "codec_script")


def test_a_class_of_this_script_is_pickled_by_its_name(
    pickling: Codec, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "codec_main.py").write_text("")
    monkeypatch.syspath_prepend(tmp_path)
    main: Any = types.ModuleType("__main__")
    main.__file__ = str(tmp_path / "codec_main.py")
    main.Thing = type("Thing", (), {"__module__": "__main__"})
    monkeypatch.setitem(sys.modules, "__main__", main)
    data = pickling.pack([main.Thing()])
    assert b"codec_main:Thing" in data
    assert type(pickling.unpack(data)[0]) is main.Thing
