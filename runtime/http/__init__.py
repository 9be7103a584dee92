"""What ringcast serves over HTTP: probes, metrics and the dashboard. Imported only when it is switched on."""
