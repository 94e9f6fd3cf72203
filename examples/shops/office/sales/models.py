from django.db import models


class Order(models.Model):
    id = models.TextField(primary_key=True)
    content = models.JSONField()


class Photo(models.Model):
    id = models.TextField(primary_key=True)
    content = models.BinaryField()


class Price(models.Model):
    """A change of a price. The one with the highest id applies."""

    article = models.TextField()
    cents = models.PositiveIntegerField()
