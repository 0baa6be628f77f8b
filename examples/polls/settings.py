"""Django's settings. pytikv is no backend for Django's ORM, so it needs no entry here."""

ROOT_URLCONF = "polls.views"
ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
