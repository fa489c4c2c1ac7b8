from django.db import models


class Ticket(models.Model):
    """A ticket that has been sent."""

    seat = models.TextField()
    user = models.TextField()


class Sales(models.Model):
    """How many seats were sold at one time."""

    time = models.DateTimeField(unique=True)
    sold = models.IntegerField()
