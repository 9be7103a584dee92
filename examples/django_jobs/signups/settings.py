"""Settings for development. ringcast needs only its entry in `INSTALLED_APPS`, and uses the default database."""

import os

from psycopg.conninfo import conninfo_to_dict

INSTALLED_APPS = ["ringcast.django", "signups"]

options = conninfo_to_dict(os.environ["DATABASE_URL"])
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
EMAIL_BACKEND = "signups.mail.UnreliableBackend"
ROOT_URLCONF = "signups.urls"
SECRET_KEY = "only for this example"
