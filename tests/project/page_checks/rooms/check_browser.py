"""Tests programs of docs/guides/rooms.md. test_docs.py runs this in the folder that has them."""

from fastapi.testclient import TestClient
from rooms import app


def test_a_browser_that_reconnects_and_repeats_its_line_gets_only_the_new_one() -> None:
    with TestClient(app) as web:
        with web.websocket_connect("/rooms/lobby?token=token-of-ann") as browser:
            assert list(browser.receive_json()["online"].values()) == ["ann"]
            browser.send_json({"id": "1", "text": "hello"})
            position = browser.receive_json()["position"]

        with web.websocket_connect(f"/rooms/lobby?token=token-of-ann&after={position}") as browser:
            browser.send_json({"id": "1", "text": "hello"})
            browser.send_json({"id": "2", "text": "again"})
            while "line" not in (event := browser.receive_json()):
                pass
            assert event["line"] == "ann: again"
