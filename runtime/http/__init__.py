"""The HTTP endpoints: probes, metrics, the dashboard and the gateway. Each is imported only when it is enabled.

There are two ASGI apps. `operations` serves operators. On a node's HTTP port it has a thread of its own, so that it
answers even while the actors' event loop is blocked. `gateway` serves the application's exposed handlers as a JSON API.

Serving:

* `operations` has the routes; read it first. `server` runs it, with the `settings`, on a port that `ports` opens.
* `bridge` passes requests to the actors' event loop. `vitals` is what is known about the node without that loop.
* `mounts` finds the path within a mounted app, and `extras` checks that the optional libraries are installed.

Metrics:

* `scraper` collects them from this node, and from the worker processes that share its port.
* `series` turns reports into time series, and `exposition` lists the metrics and passes them to prometheus-client.
* `application_metrics` adds those that the application has registered.

The dashboard:

* `dashboard` has its routes, `page` assembles the page, and `access` decides who may see it.

The figures themselves come from `runtime.reports`.
"""
