"""Does it grow? With the number of items, actors and nodes, and with more load than a node can serve."""
