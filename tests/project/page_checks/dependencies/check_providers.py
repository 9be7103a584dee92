"""Tests programs of docs/guides/dependencies.md. test_docs.py runs this in the folder that has them."""

from fastapi.testclient import TestClient
from service import app


def test_a_route_shares_the_pool() -> None:
    with TestClient(app) as web:  # runs the lifespan, and so the providers
        assert web.get("/pool").json().startswith("Pool size: 5")
