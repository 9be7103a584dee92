"""Determines from a node's id whether the node holds the cluster secret or only a credential.

A node with the secret generates an id of twelve hex digits and issues itself a certificate for that name. A node with a
credential has the id ``NAME.…``. A certificate covers only ids that start with its name, and no node credential is
issued for a name of twelve hex digits. So only a holder of the secret can authenticate with such an id, and the view
alone shows which members hold the secret.

With an external CA all names are assigned, so ids reveal nothing, unless the certificate has the name ``*``.
"""

import re

_OWN_ID = re.compile(r"[0-9a-f]{12}")


def is_own_id(node_id: str) -> bool:
    """Return whether a node of this id holds the cluster's secret."""
    return _OWN_ID.fullmatch(node_id) is not None
