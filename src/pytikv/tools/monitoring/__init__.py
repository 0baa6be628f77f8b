"""Monitoring of programs that use TiKV: dashboards, recording rules, alerts, and a directory of starter files.

    board            the dashboards for programs and for servers: rows, panels, queries
    rules            recording rules and alerts
    starter_files    the directory that `pytikv monitoring init` writes
    yaml             writes YAML

Dashboards and rules are TOML files in `data/`. `tools/gen_dashboards.py` converts the dashboards to Grafana's JSON with
Grafana's own library, and `starter_files` writes the files for Prometheus.
"""
