"""A few machines on a LAN, without a database: a generated story in the simulator, and real network namespaces."""
