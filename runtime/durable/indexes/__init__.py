"""Indexes of durable actors: `keys` and `stamps` have the stored form, and `wholeness` says when one may answer."""
