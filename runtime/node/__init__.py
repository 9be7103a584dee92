"""`Node`: puts the parts together, starts, follows the cluster, and leaves."""
