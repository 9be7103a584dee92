"""The programming model: actor classes, refs, contexts, and options for supervision and placement.

This package does not import the runtime, which implements the protocols declared here.
"""
