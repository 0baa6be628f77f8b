"""The cells and columns of CSV and JSON files as records, and back."""
