"""Task dispatch for `submit`, `map` and executors. It works the same on members and on clients.

* `mapping` reads a map's items and collects its results. `blocking_map` lets a thread read them.
* `progress` shows how far a map has come.
* `groups` turns the arguments of an executor into a group.
* `dask_pool` has what Dask's local scheduler needs from an executor.
* `dispatcher` has the protocols through which tasks are packed and queued.
"""
