"""The page, which keeps the visitor's name in the session, and a view that waits for a task."""

from django.http import JsonResponse
from django.shortcuts import redirect, render
from django.urls import path
from django.views.decorators.http import require_POST

from chat.tasks import count_words


def room(request):
    if request.method == "POST":
        request.session["name"] = request.POST.get("name", "")[:40]
        return redirect("/")
    return render(request, "room.html", {"name": request.session.get("name")})


@require_POST
def count(request):
    return JsonResponse({"words": count_words.delay(request.POST.get("text", "")).get(timeout=30)})


urlpatterns = [path("", room), path("count", count)]
