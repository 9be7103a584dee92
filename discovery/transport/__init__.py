"""Sockets, connections and sealed datagrams of the membership."""
