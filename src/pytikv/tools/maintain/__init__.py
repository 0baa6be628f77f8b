"""Keep a store healthy: collect garbage, sweep tables, and repeat the doctor's checks for overdue maintenance.

turn         lets one of several copies work at a time
maintainer   runs the maintenance tasks, once or regularly
status       what a copy has done and found, and the events that it reports
endpoints    the status as metrics and as health checks
"""
