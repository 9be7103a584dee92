"""Tasks of clients and limited nodes, which may send no code and therefore ask a member to submit for them.

`relay` is the side that asks, and `exposed` is the member's side.
"""
