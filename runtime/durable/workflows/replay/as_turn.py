"""`AsTurn`: tells the runtime whose code a block is, by setting the context variable of the running turn."""

from .....actors.turn import Turn, running_turn, set_turn


class AsTurn:
    """A ``with`` block in which `running_turn` returns a given turn."""

    __slots__ = ("_outer", "_turn")

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._outer = running_turn()

    def __enter__(self) -> None:
        """Make the given turn the running one."""
        set_turn(self._turn)

    def __exit__(self, *_: object) -> None:
        """Go back to the turn that was running before."""
        # The garbage collector may close an abandoned coroutine inside some other task, whose turn must stay as it is.
        if running_turn() is self._turn:
            set_turn(self._outer)
