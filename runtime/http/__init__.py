"""The HTTP endpoints: probes, metrics, the dashboard and the gateway. Each is imported only when it is enabled.

There are two ASGI apps. `operations` serves operators. On a node's HTTP port it has a thread of its own, so that it
answers even while the actors' event loop is blocked. `gateway` serves the application's exposed handlers as a JSON API.

Start with `operations`. The figures themselves come from `runtime.reports`.
"""
