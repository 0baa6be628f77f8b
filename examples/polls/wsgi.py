"""The Django application for gunicorn."""

import os

from django.core.wsgi import get_wsgi_application

# Django imports the views at the first request. With this import, a wrong URL of the store stops the start instead.
import polls.store  # noqa: F401

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "polls.settings")
application = get_wsgi_application()
