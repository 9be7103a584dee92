"""A Django view saves a subscriber and enqueues a welcome mail in one transaction, and a worker sends it.

    pip install '.[postgresql]' django 'psycopg[binary]'
    export DATABASE_URL=postgresql://…
    python examples/django_jobs/manage.py migrate --run-syncdb
    python examples/django_jobs/manage.py runserver       # in one terminal
    python examples/django_jobs/manage.py ringcast up     # in another: the worker
    curl -X PUT localhost:8000/subscribers/ann@example.org
    curl localhost:8000/subscribers/ann@example.org

Expect the worker to print the mail after a few seconds, because its first attempt fails. The last command then shows
``{"mail": "sent"}``. An address that ends in ``.invalid`` is not retried, and shows ``{"mail": "failed"}``. Jobs wait
in the database while no worker runs. Read signups/jobs.py first, and then signups/urls.py.
"""

import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "signups.settings")
    execute_from_command_line()
