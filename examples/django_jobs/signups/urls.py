from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path

from ringcast.django import send

from .jobs import welcome
from .models import Subscriber


def subscription(request: HttpRequest, address: str) -> JsonResponse:
    if request.method == "PUT":
        with transaction.atomic():  # saves both the row and its job, or neither
            subscriber, is_new = Subscriber.objects.get_or_create(address=address)
            if is_new:
                send(welcome, subscriber.id)
    else:
        subscriber = get_object_or_404(Subscriber, address=address)
    return JsonResponse({"mail": subscriber.mail})


urlpatterns = [path("subscribers/<address>", subscription)]
