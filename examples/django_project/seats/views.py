"""A command, a query and a lock. `csrf_exempt` is here only so that curl can try them."""

from django.core.mail import send_mail
from django.http import HttpRequest, JsonResponse
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST
from theatre.raft import Seats, SeatTakenError, client

from seats.models import Ticket


@csrf_exempt
@require_POST
def book(request: HttpRequest, seat: str) -> JsonResponse:
    if not (user := request.GET.get("user")):
        return JsonResponse({"detail": "add ?user=NAME"}, status=400)
    try:
        client.call(Seats.book, seat, user)
    except SeatTakenError as error:
        return JsonResponse({"detail": str(error)}, status=409)
    return JsonResponse({seat: user})


def bookings(request: HttpRequest) -> JsonResponse:
    return JsonResponse(client.call(Seats.bookings))


@csrf_exempt
@require_POST
def send_ticket(request: HttpRequest, seat: str) -> JsonResponse:
    """Send the ticket once, however many workers get this request at the same time."""
    with client.lock(f"ticket/{seat}"):
        if (user := client.call(Seats.owner, seat)) is None:
            return JsonResponse({"detail": f"{seat} is not booked"}, status=404)
        if Ticket.objects.filter(seat=seat, user=user).exists():
            return JsonResponse({"sent": False})
        send_mail("Your ticket", f"Your seat is {seat}.", None, [f"{user}@example.com"])
        Ticket.objects.create(seat=seat, user=user)
    return JsonResponse({"sent": True})
