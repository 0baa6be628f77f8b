site_name: pytikv
site_description: The Python data-access stack for TiKV
docs_dir: docs
strict: true
theme:
  name: material
  font: false
  features: [navigation.sections, navigation.indexes, navigation.top, content.code.copy, search.suggest]
  palette:
    - scheme: default
      primary: indigo
extra_css: [style.css]
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [src]
          options:
            docstring_style: google
            show_root_heading: true
            show_root_full_path: false
            show_source: false
            show_bases: false
            show_labels: false
            show_attribute_values: false
            inherited_members: true
            merge_init_into_class: true
            overloads_only: true
            docstring_section_style: list
            members_order: source
            separate_signature: true
            show_signature_annotations: true
            filters: ["!^_"]
markdown_extensions:
  - admonition
  - tables
  - toc: { permalink: true }
  - pymdownx.highlight
  - pymdownx.superfences
  - pymdownx.snippets: { check_paths: true }
nav:
  - Home: index.md
  - Tutorial: tutorial.md
  - Coming from another library: howto/migrate.md
  - How to:
      - Connect and configure: howto/connect.md
      - Use a strict client: howto/strict.md
      - Reach a cluster in Docker: howto/docker.md
      - Use TLS: howto/tls.md
      - Read and write in batches: howto/batches.md
      - Expire and swap keys: howto/ttl-and-cas.md
      - Use transactions: howto/transactions.md
      - Use tables and indexes: howto/tables.md
      - Query a table: howto/queries.md
      - Totals and groups: howto/totals.md
      - Look at your data: howto/look-at-data.md
      - Partial indexes and checks: howto/indexes-and-checks.md
      - Upserts and bulk updates: howto/upserts.md
      - Ids and safe saves: howto/ids-and-revisions.md
      - Rows that expire: howto/table-expiry.md
      - Types of fields: howto/field-types.md
      - Type checkers: howto/type-checkers.md
      - Counters, leases and busy rows: howto/patterns.md
      - Related rows: howto/related-rows.md
      - A job queue: howto/job-queue.md
      - Change a table: howto/change-a-table.md
      - Watch changes: howto/watch.md
      - Import and export files: howto/import-export.md
      - Analyse tables: howto/analyse-tables.md
      - Handle errors: howto/errors.md
      - Set deadlines: howto/deadlines.md
      - Pass on request contexts: howto/context.md
      - Build a web service: howto/service.md
      - Django, Flask and Celery: howto/django-flask-celery.md
      - Test your code: howto/testing.md
      - Run the development server: howto/serve.md
      - Run a local cluster: howto/cluster.md
  - In production:
      - Run in production: howto/production.md
      - Run in Kubernetes: howto/kubernetes.md
      - Keep working when stores fail: howto/resilience.md
      - Run in three zones: howto/three-zones.md
      - Metrics, traces and logs: howto/observe.md
      - Dashboards and alerts: howto/monitoring.md
      - Find what is slow: howto/find-bottlenecks.md
      - See which table is hot: howto/heat.md
      - Benchmark a cluster: howto/bench.md
      - Back up a store: howto/backup.md
      - Restore after an accident: howto/restore.md
      - Restore to any moment: howto/point-in-time.md
      - Move without downtime: howto/move.md
      - Large tables: howto/large-tables.md
      - Collect garbage: howto/gc.md
      - Share a cluster: howto/resource-groups.md
  - Reference:
      - Clients: reference/api.md
      - Tables: reference/tables.md
      - Migration files: reference/migrations.md
      - Transactions: reference/transactions.md
      - Queries: reference/queries.md
      - Earlier forms: reference/earlier-queries.md
      - Backups: reference/backup.md
      - Followers: reference/followers.md
      - Kubernetes: reference/kubernetes.md
      - Errors: reference/errors.md
      - Metrics, traces, logs: reference/observe.md
      - Test tools: reference/testing.md
      - Configuration: reference/config.md
      - Command line: reference/cli.md
      - Local cluster: reference/cluster.md
      - Features: completeness.md
      - Supported versions: reference/versions.md
      - Compatibility and releases: reference/compatibility.md
      - Glossary: reference/glossary.md
      - Performance: reference/performance.md
      - Table format: reference/table-format.md
      - Tables without migrations: reference/table-changes.md
  - Design:
      - Source overview: design/overview.md
      - A raw request: design/request-path.md
      - A transaction: design/transactions.md
      - A table's row: design/tables.md
      - Backups: design/backup.md
      - A watch: design/watch.md
      - Runtimes: design/runtimes.md
      - Stores in trouble: design/resilience.md
      - Observation: design/observability.md
      - Server and embedded store: design/server.md
      - Local cluster: design/cluster.md
      - How correctness is tested: design/correctness.md
      - Decisions:
          - decisions/index.md
          - decisions/0001-caller-driven-runtime.md
          - decisions/0002-waking-across-threads.md
          - decisions/0003-timestamps-for-blocking-threads.md
          - decisions/0004-leases-end-with-the-call.md
          - decisions/0005-group-commit-on-rocksdict.md
          - decisions/0006-typed-commands-below-protobuf.md
          - decisions/0007-own-http2-framing.md
          - decisions/0008-own-protobuf-package.md
          - decisions/0009-outcome-on-every-error.md
          - decisions/0010-server-busy-backs-off-early.md
          - decisions/0011-lock-as-requirements.md
          - decisions/0012-one-protocol-embedded-too.md
          - decisions/0013-point-reads-without-a-snapshot.md
          - decisions/0014-attempts-look-at-the-caller.md
          - decisions/0015-observe-by-substitution.md
          - decisions/0016-guards-are-off.md
          - decisions/0017-context-in-kvproto.md
          - decisions/0018-no-ahead-of-time-compilation.md
          - decisions/0019-one-line-calls-save-timestamps.md
          - decisions/0020-serializable-by-reading-again.md
          - decisions/0021-references.md
          - decisions/0022-stored-schemas.md
  - Changelog: changelog.md
