"""Gives a task's code to the processes that it starts with `multiprocessing`, such as the workers of a data loader.

Unless such a child is forked from the worker itself, it has neither the modules that were sent nor the script. So it
first gets an `Importer` with those modules, and then its target and arguments with the script's code by value.

Rejected: making `fork` the default, after which a child cannot use CUDA, and `set_start_method` raises. A folder with
the sources, which would separate a module from the data files beside this machine's copy.
"""

import pickle
import runpy
from collections import ChainMap
from operator import getitem
from typing import IO, Any, cast

from ringcast.interpreter.process_starts import child_reducers, customize_process_starts

from ....actors.pickled_call import PickledCall
from ....actors.pickler import ByValuePickler
from . import importer


def pass_code_to_children(sent: importer.Importer) -> None:
    """From now on, let new processes import the modules that `sent` has when they start."""

    def installer() -> object:
        if not sent.modules:
            return None
        # By its path, because importing ringcast is slow, and the child does not have the import path yet.
        names = PickledCall(runpy.run_path, importer.__file__)
        return PickledCall(PickledCall(getitem, names, importer.install.__name__), sent.modules)

    customize_process_starts(installer, _dump)


def _dump(value: object, file: IO[bytes], protocol: int | None = None) -> None:
    reducers = ChainMap(child_reducers(), cast("Any", ByValuePickler).dispatch_table)

    class Pickler(ByValuePickler):
        dispatch_table = reducers

    cast("Any", Pickler)(file, protocol or pickle.DEFAULT_PROTOCOL).dump(value)
