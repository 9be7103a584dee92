"""A chat service with a pydantic-ai agent, whose answers outlast a reload, a crash and a release.

    pip install 'ringcast[pydantic-ai]' fastapi uvicorn
    uvicorn --app-dir examples --workers 3 assistant.web:app

Open the address that uvicorn prints. A scripted model answers, and calls its tool if you say "mail hello". For a real
one, install its SDK and set its key and ``CHAT_MODEL=openai:gpt-5``, or any other name that pydantic-ai knows. For a
server with OpenAI's API, also set ``CHAT_URL=http://localhost:11434/v1`` and, if it needs one, ``CHAT_KEY``.
Add a node while answers stream, and end it with Ctrl-C:

    cd examples && ringcast up --node assistant.web:node

The agent is in agent.py, the actors in chats.py and accounts.py, and the routes in web.py.
"""
