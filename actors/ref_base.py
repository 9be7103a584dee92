"""Recognizes refs without importing `ref`, which needs `actor` and so the options of actor classes."""


class RefBase:
    """The base of `ActorRef`, and of nothing else."""

    __slots__ = ()


def not_a_ref(value: object, function_name: str) -> TypeError:
    """Return the error for a value that was given to a function which takes a ref."""
    if hasattr(type(value), "__class_options__"):  # Every `Actor` has these.
        return TypeError(f"{function_name} takes a ref, not the actor itself; inside an actor use self.context.me")
    return TypeError(f"{function_name} takes a ref, such as node.ref(Counter, 'hits'), not {value!r}")
