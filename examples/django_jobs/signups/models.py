from django.db import models


class Subscriber(models.Model):  # type: ignore[misc]  # Django has no annotations
    address = models.EmailField(unique=True)
    mail = models.CharField(max_length=10, default="pending")
