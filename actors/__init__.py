"""The programming model: actor classes, refs, contexts, and options for supervision and placement.

This package does not import the runtime, which implements the protocols declared here.

Start with `actor`, and then read `ref` and `context`.

The folder is flat because its public classes are stored and pickled by their module paths.
"""
