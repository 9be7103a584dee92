"""Where nodes of 0.11 look for parts of `workers.kept`; see `legacy.class_paths`. Until 0.13."""

from ..workers.kept import Kept

__all__ = ["Kept"]
