"""Links between this node and its peers: handshakes, sending and receiving frames, and authorization."""
