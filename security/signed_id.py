"""Ids of nodes that hold the cluster's secret: they tell, signed, who was given a credential instead.

Who holds the secret makes up an id, twelve hexadecimal digits, and issues itself a certificate for exactly that
name. A credential names its holder as whoever issued it liked, and that node is called ``NAME.…``. No certificate
speaks for an id that does not begin with its own name, and a credential is never issued for a name that looks like a
made-up id. So an id of this form can be proved with the secret alone, and every member can tell it from the view,
without asking anybody.

With an authority of your own all nodes have names that were given, and nothing can be told from them, unless the
certificate is for any name, ``*``.
"""

from __future__ import annotations

import re

__all__ = ["is_own_id"]

_OWN_ID = re.compile(r"[0-9a-f]{12}")


def is_own_id(node_id: str) -> bool:
    """Return whether a node of this id holds the cluster's secret."""
    return _OWN_ID.fullmatch(node_id) is not None
