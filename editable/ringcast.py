"""Stands in for the link beside it, in a checkout in which git made plain files of the links.

An editable install puts this folder on the path. Where the link works, it is a package, which goes before this module.
"""

import importlib.machinery
import importlib.util
import os
import runpy
import sys

spec = importlib.machinery.PathFinder.find_spec("ringcast", [os.path.dirname(os.path.dirname(__file__))])
assert spec is not None
assert spec.loader is not None
sys.modules["ringcast"] = package = importlib.util.module_from_spec(spec)
spec.loader.exec_module(package)

if __name__ == "__main__":
    runpy.run_module("ringcast", run_name="__main__", alter_sys=True)
