"""A chat with history, who is online and who is typing, which loses no line when a worker is killed.

    pip install fastapi uvicorn websockets
    uvicorn --app-dir examples --workers 3 chat.web:app

Open the address that uvicorn prints in two windows, and join. The foot of the page shows the process that holds its
socket, and the one that has the room. ``kill -9`` either: the page continues from its position, and the list of users
corrects itself. Add ``#garden`` to the address for another room.

There is no login, so anybody can join under any name. docs/guides/rooms.md shows where to check access.

The actor is in rooms.py, and the routes are in web.py.
"""
