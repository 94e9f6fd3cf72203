# PostgreSQL's variables select the server and login: PGHOST, PGPORT, PGUSER and PGPASSWORD.
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "orders"}}
INSTALLED_APPS = ["orders"]
ROOT_URLCONF = "orders.urls"
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
