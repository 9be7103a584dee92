"""The runtime that hosts actors and carries their messages: nodes, clients, routing, supervision and storage.

docs/architecture.md describes the subpackages.
"""
