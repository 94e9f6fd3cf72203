from django.db import models
from django.utils import timezone


class Order(models.Model):
    id = models.TextField(primary_key=True)
    content = models.JSONField()


class Photo(models.Model):
    id = models.TextField(primary_key=True)
    content = models.BinaryField()


class Price(models.Model):
    """A change of a price. The one that has started last applies."""

    article = models.TextField()
    cents = models.PositiveIntegerField()
    starts = models.DateTimeField(default=timezone.now)
