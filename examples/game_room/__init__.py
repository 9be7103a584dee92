"""A game room that ticks twenty times a second, and goes on through a rolling restart.

    uvicorn --app-dir examples --workers 2 game_room.web:app \\
        --timeout-graceful-shutdown 1 --timeout-worker-healthcheck 60

Open the address that uvicorn prints in two windows, join, and click into the field. ``kill -HUP`` of uvicorn's main
process restarts one worker after the other. The room moves without a message, and the pages connect again.

The actor is in rooms.py, and the routes are in web.py.
"""
