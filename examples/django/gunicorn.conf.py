# Runs the service in each gunicorn worker. A reload waits for its running jobs.
from threading import Thread

wsgi_app = "django.core.wsgi:get_wsgi_application()"
raw_env = ["DJANGO_SETTINGS_MODULE=settings"]


def post_worker_init(worker):
    from orders.service import service  # now that Django is set up

    Thread(target=service.run, daemon=True).start()
