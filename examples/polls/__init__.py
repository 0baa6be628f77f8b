"""A small service for polls on Django, Flask and Celery."""
