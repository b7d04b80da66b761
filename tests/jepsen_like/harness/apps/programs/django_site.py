"""A Django project in one module: its views, a synchronous middleware, and its URLs."""

import threading

from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.exceptions import SuspiciousOperation
from django.http import JsonResponse
from django.urls import path

import paxos

LOCAL = threading.local()
SEEN = []


def remember_user(get_response):
    def middleware(request):
        LOCAL.user = request.GET.get("user")
        return get_response(request)

    return middleware


async def count():
    async with paxos.open_client() as client:
        return await client.counter("visits").add()


async def visit(request):
    SEEN.append(request.path)
    return JsonResponse({"visits": await count(), "seen": len(SEEN)})


def visit_in_thread(request):
    return JsonResponse({"visits": async_to_sync(count)(), "user": LOCAL.user})


def attack(request):
    raise SuspiciousOperation


urlpatterns = [
    path("visit", visit),
    path("thread", visit_in_thread),
    path("attack", attack),
    path("bug", lambda request: {}["missing"]),
]


def create_app():
    if not settings.configured:
        middleware = ["django.middleware.common.CommonMiddleware", f"{__name__}.remember_user"]
        settings.configure(
            ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="test", MIDDLEWARE=middleware
        )
    return get_asgi_application()
