"""The Django app. Add ``"ringcast.django"`` to ``INSTALLED_APPS``, and run ``manage.py migrate``.

Nodes of the project then use Django's PostgreSQL database as their store, and their jobs can use the ORM.
``manage.py ringcast up`` runs such a node, and `send` enqueues a job.
"""

from ._sending import send

__all__ = ["send"]
