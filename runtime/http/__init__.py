"""The HTTP endpoints: probes, metrics and the dashboard. Imported only when it is switched on."""
