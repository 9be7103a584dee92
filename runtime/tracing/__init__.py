"""OpenTelemetry spans for calls and turns.

A node with tracing uses this package's subclasses of the router, the host and the cells. Other nodes never import it.
"""
