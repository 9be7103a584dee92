"""An exception that chooses how it is pickled can be a task's argument or result."""

from __future__ import annotations

import copyreg
from typing import Any, SupportsIndex

import pytest

from ringcast.runtime.workers.packing.packer import Packer
from ringcast.runtime.workers.storage.files import Files


class RegisteredError(Exception):
    pass


class SelfReducingError(Exception):
    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[Any, ...]:
        return reduce_with_mark(self)


def reduce_with_mark(error: Exception) -> tuple[Any, ...]:
    return type(error), (*error.args, "mark")


@pytest.mark.parametrize("error_class", [RegisteredError, SelfReducingError])
def test_an_exception_keeps_its_own_reduction(error_class: type[Exception], monkeypatch: pytest.MonkeyPatch) -> None:
    # Importing Dask's `distributed` registers every exception class like this, through tblib.
    monkeypatch.setitem(copyreg.dispatch_table, RegisteredError, reduce_with_mark)
    packer = Packer("node", Files([]), slice)
    copy = packer.unpack(packer.pack(error_class("lens")))
    assert isinstance(copy, error_class)
    assert copy.args == ("lens", "mark")
