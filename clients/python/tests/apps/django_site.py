"""A Django site that uses one client in all of its processes, threads and greenlets."""

import os
import sys

from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import connections
from django.http import JsonResponse
from django.urls import path

import quorate

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="test",
    DEBUG_PROPAGATE_EXCEPTIONS=True,
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)

#: The processes that have opened a connection.
connected = set()


def audit(event, _):
    if event == "socket.connect":
        connected.add(os.getpid())


sys.addaudithook(audit)

client = quorate.Client()
# If the server forks after loading the site, its workers inherit this call's connection.
client.get_access()


def meet(request, me, other):
    """Returns once another request has started `other`, so it must not block that request."""
    client.propose("lifecycle", me, "start")
    # Later, a retry could hide that the first call has used the connection of another process.
    own_connection = os.getpid() in connected
    client.wait("lifecycle", other, states=["Running"])
    # With --preload, Django would share its default connection between all greenlets.
    with connections.create_connection("default").cursor() as cursor:
        cursor.execute("select 1")
    created = client.create("lifecycle")
    return JsonResponse({"created": created["id"], "own_connection": own_connection})


urlpatterns = [path("meet/<me>/<other>", meet)]
wsgi = get_wsgi_application()
asgi = get_asgi_application()
