"""`SharedFormat`: the `ValueFormat` of a dict, a queue or a kept topic."""

import shlex
from ast import literal_eval
from typing import Any

from ringcast._error_phrases import WRITTEN_BY_NEWER_CODE
from ringcast.errors import StoreError

from ..durable.rows.value_format import ValueFormat

_UNSPECIFIC = (Any, object, list, tuple, dict, set, frozenset)


class SharedFormat(ValueFormat):
    """Its `what` is the kind of the object and the `repr` of its name."""

    def _covers_whole(self) -> bool:
        """Other code may open the object with an annotation that leaves the items open, which is no change."""
        return super()._covers_whole() and self.of not in _UNSPECIFIC

    def _refusal(self, why: str) -> StoreError:
        """Also say how to discard the data, unless newer code is using it."""
        if WRITTEN_BY_NEWER_CODE in why:
            return super()._refusal(why)
        kind, _, name = self.what.partition(" ")
        if kind == "queue":
            quoted = shlex.quote(literal_eval(name))
            how = f"run `ringcast queue clear {quoted}` and `ringcast queue drop {quoted} --all`"
        else:
            how = "call `clear()` on the cursor" if kind == "topic" else f"call `await node.{kind}({name}).clear()`"
        return super()._refusal(f"{why}. To start anew and lose the {kind}'s data, {how}")
