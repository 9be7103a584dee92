"""The runtime that hosts actors and carries their messages: nodes, clients, routing, supervision and storage.

docs/internals/architecture.md describes the subpackages.
"""
