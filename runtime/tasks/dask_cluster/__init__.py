"""Runs the scheduler and the workers of a Dask cluster in worker processes.

`dask_host` is the node's side, and `dask_server` runs inside those processes.
"""
