"""The functions with which Python evaluates a method's annotations."""

from types import CellType, FunctionType


def annotates_method(function: FunctionType) -> bool:
    """Return whether a function evaluates a method's annotations. `functools.update_wrapper` gives it to a wrapper."""
    return function.__name__ == "__annotate__" and "__classdict__" in function.__code__.co_freevars


def with_used_class_attributes(annotate: FunctionType) -> FunctionType:
    """Return a copy of a method's ``__annotate__`` that refers only to those attributes of the class that it names.

    The original refers to all of them, and some cannot be pickled, such as the registry of an abstract class.
    """
    code = annotate.__code__
    cells = dict(zip(code.co_freevars, annotate.__closure__ or (), strict=True))
    attributes = cells["__classdict__"].cell_contents
    cells["__classdict__"] = CellType({name: attributes[name] for name in code.co_names if name in attributes})
    return FunctionType(code, annotate.__globals__, closure=tuple(cells.values()))
