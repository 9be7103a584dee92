"""The HTTP gateway: serves the exposed handlers of actor classes as a JSON API. Start reading at `app`."""
