"""The steps that carry out a plan, page by page."""
