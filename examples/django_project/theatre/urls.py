from django.contrib import admin
from django.urls import path
from seats import views

urlpatterns = [
    path("admin/", admin.site.urls),
    path("seats", views.bookings),
    path("seats/<seat>", views.book),
    path("tickets/<seat>", views.send_ticket),
]
