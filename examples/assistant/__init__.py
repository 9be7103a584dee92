"""A chat service with a pydantic-ai agent, whose answers and approvals outlast a reload, a crash and a release.

    pip install 'ringcast[pydantic-ai,postgresql]' fastapi uvicorn
    uvicorn --app-dir examples --workers 3 assistant.web:app --timeout-graceful-shutdown 10

Open the address that uvicorn prints. A scripted model answers. It calls a tool if you say "mail hello". If you say
"refund 950", it waits until you approve that at /inbox. With ``RINGCAST_STORE=postgresql://…``, each refund is also a
row of the table ``refunds``, in the same commit as the account's state.

For a real model, install its SDK and set its key and ``CHAT_MODEL=openai:gpt-5``, or any other name that pydantic-ai
knows. For a server with OpenAI's API, also set ``CHAT_URL=http://localhost:11434/v1`` and, if it needs one,
``CHAT_KEY``. Add a node while answers stream, and end it with Ctrl-C:

    cd examples && ringcast up --node assistant.web:node

The agent is in agent.py and models.py, the actors in chats.py, accounts.py and refunds.py, and the routes in web.py
and inbox.py. Nobody signs in here. A real service must let only its clerks reach the inbox.
"""
