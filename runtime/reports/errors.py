"""The reasons why a node gives no report."""

from .wording import clipped, duration


class NoAnswerError(Exception):
    """A node or the cluster gave no usable answer. The message gives the cause and the fix."""


class RefusedError(NoAnswerError):
    """A node is alive, but refused the request or does not know it."""


class BlockedError(NoAnswerError):
    """A node's event loop is blocked."""

    def __init__(self, node: str, seconds: float, at: str, stack: str = "") -> None:
        """Describe the stall. Only the node itself knows the stack."""
        super().__init__(f"The event loop of node {node} has stood still for {duration(seconds)}, at {clipped(at)}")
        self.node = node
        self.stall = {"node": node, "seconds": round(seconds, 1), "at": at, "stack": stack}
