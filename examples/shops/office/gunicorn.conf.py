# Each worker serves web pages and the shops' messages. To deploy new code, send SIGHUP.
from threading import Thread

wsgi_app = "django.core.wsgi:get_wsgi_application()"
workers = 2
threads = 8
graceful_timeout = 90  # longer than a call to a shop
control_socket_disable = True


def post_worker_init(worker):
    from sales.service import service  # now that Django is set up

    Thread(target=service.run, daemon=True).start()
