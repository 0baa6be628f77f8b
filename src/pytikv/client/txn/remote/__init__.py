"""The backend for a cluster: requests to the stores and to PD."""
