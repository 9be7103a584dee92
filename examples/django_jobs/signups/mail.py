"""Stands in for a mail server that drops each job's first connection, and prints the mails that it accepts."""

from django.core.mail import EmailMessage
from django.core.mail.backends.console import EmailBackend

from ringcast import current_job


class UnreliableBackend(EmailBackend):  # type: ignore[misc]  # Django has no annotations
    def write_message(self, message: EmailMessage) -> None:
        if message.to[0].endswith(".invalid"):
            raise ValueError("no such domain")
        this = current_job()
        if this is not None and this.attempt == 1:
            raise ConnectionError("the mail server is busy")
        super().write_message(message)
