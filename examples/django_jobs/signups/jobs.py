"""The worker imports each app's jobs.py. Plain functions run in worker processes, where the ORM works as usual."""

from django.core.mail import send_mail

from ringcast import Backoff, job

from .models import Subscriber


@job(name="signups.welcome_failed")
def welcome_failed(error: str, subscriber_id: int) -> None:
    print(f"Subscriber {subscriber_id} got no mail: {error}")
    Subscriber.objects.filter(id=subscriber_id).update(mail="failed")


@job(
    name="signups.welcome",
    timeout=60,
    tries=10,
    backoff=Backoff(first=2, limit=600),
    retry_if=lambda error: not isinstance(error, ValueError),
    on_failure=welcome_failed,
)
def welcome(subscriber_id: int) -> None:
    subscriber = Subscriber.objects.get(id=subscriber_id)
    # A job runs at least once. With this check, only a crash between the mail and the save repeats the mail.
    if subscriber.mail == "sent":
        return
    send_mail("Welcome", "Thank you for subscribing.", "news@example.org", [subscriber.address])
    subscriber.mail = "sent"
    subscriber.save(update_fields=["mail"])
