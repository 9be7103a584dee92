"""The side of a member that runs tasks.

`runner` requests chunks and hands them to workers. `run` enforces the timeout and the cancellation of one chunk.
`device_workers` keeps the workers that hold a device.
"""
