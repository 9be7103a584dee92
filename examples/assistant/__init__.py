"""A chat service whose answers stream from a language model, and outlast a reload, a crash and a release.

    uvicorn --app-dir examples --workers 3 assistant.web:app

Open the address that uvicorn prints. A scripted model answers, and calls its tool if you say "mail hello". For any
server with OpenAI's API, set ``CHAT_URL=http://localhost:11434/v1``, ``CHAT_MODEL`` and, if it needs one, ``CHAT_KEY``.
Add a node while answers stream, and end it with Ctrl-C:

    cd examples && ringcast up --node assistant.web:node

The actors are in chats.py and accounts.py, the models in models.py, and the routes in web.py.
"""
