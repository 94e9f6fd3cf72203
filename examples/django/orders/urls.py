from django.http import JsonResponse
from django.urls import path

from .models import Order

urlpatterns = [path("", lambda request: JsonResponse({"orders": Order.objects.count()}))]
