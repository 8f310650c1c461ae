"""A shop in Django: a session, forms that are protected against forged requests, an upload, and a page that streams."""

import hashlib
import os
import time

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, HttpResponseRedirect, StreamingHttpResponse
from django.middleware.csrf import get_token
from django.urls import path

settings.configure(
    SECRET_KEY="only for tests",
    ALLOWED_HOSTS=["django.test"],
    ROOT_URLCONF=__name__,
    SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
    SESSION_ENGINE="django.contrib.sessions.backends.file",
    SESSION_FILE_PATH=os.environ["FOLDER"],
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware", "django.middleware.csrf.CsrfViewMiddleware"],
)


def form(request, field):
    token = f"<input type=hidden name=csrfmiddlewaretoken value={get_token(request)}>"
    return HttpResponse(f"<form method=post enctype=multipart/form-data>{token}{field}<button>Send</button></form>")


def login(request):
    if request.method != "POST":
        return form(request, "<input name=user>")
    request.session["user"] = request.POST["user"]
    return HttpResponseRedirect("/me")


def me(request):
    return HttpResponse(f"<p id=shown>{request.session.get('user', 'nobody')}</p>")


def upload(request):
    if request.method != "POST":
        return form(request, "<input type=file name=file>")
    return HttpResponse(f"<p id=shown>{hashlib.sha256(request.FILES['file'].read()).hexdigest()}</p>")


def parts():
    yield "<p id=first>first</p>"
    for _ in range(1200):
        if os.path.exists(os.environ["FOLDER"] + "/go-on"):
            yield "<p id=shown>in time</p>"
            return
        time.sleep(0.05)
    yield "<p id=shown>held back</p>"


def stream(_request):
    return StreamingHttpResponse(parts())


urlpatterns = [path(view.__name__, view) for view in (login, me, upload, stream)]
application = get_wsgi_application()
