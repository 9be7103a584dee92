"""A rolling upgrade from the last release and back, with network namespaces as pods."""
