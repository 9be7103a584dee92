"""Django's settings in the processes of shop.py's jobs. Its node has those of stored_tasks.py, and runs the tasks itself."""

INSTALLED_APPS = ["ringcast.django"]
