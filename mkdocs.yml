# `make docs` builds and serves the site. tools/docs.py first collects the pages in build/pages.
site_name: raft-http
site_description: Raft consensus for Python applications, on the HTTP port you already serve
docs_dir: build/pages
site_dir: build/site

theme:
  font: false  # nothing is loaded from other servers
  features: [navigation.tabs, navigation.sections, navigation.footer, content.code.copy, search.highlight]
  palette:
    - media: '(prefers-color-scheme: light)'
      scheme: default
    - media: '(prefers-color-scheme: dark)'
      scheme: slate
extra_javascript: [mermaid.js]

markdown_extensions:
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.quotes:
      callouts: true  # `> [!WARNING]`, as on GitHub
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [src]
          options:
            extensions: [tools/api_decorators.py]
            inherited_members: true
            filters: ['!^_']
            members_order: source
            merge_init_into_class: true
            docstring_section_style: list
            separate_signature: true
            show_signature_annotations: true
            show_root_heading: true
            show_root_full_path: false
            show_if_no_docstring: false
            show_attribute_values: false
            show_bases: false
            show_source: false

# The decisions (docs/adr) are not listed. The design page links to them.
nav:
  - Home: index.md
  - Start:
      - install.md
      - tutorial/application.md
      - tutorial/celery.md
      - tutorial/django.md
      - tutorial/flask.md
      - explanation/guarantees.md
      - explanation/alternatives.md
  - Replace Redis:
      - how-to/building/coming-from-redis.md
      - how-to/building/use-celery.md
      - how-to/building/run-celery-beat.md
      - how-to/building/use-the-cache.md
      - how-to/building/use-django-tasks.md
      - how-to/building/use-channels.md
  - Build:
      - how-to/building/which-object.md
      - how-to/building/share-state.md
      - how-to/building/use-a-database.md
      - how-to/building/take-a-lock.md
      - how-to/building/use-a-client.md
      - how-to/building/write-a-daemon.md
      - how-to/building/build-a-fleet.md
      - how-to/building/choose-background-work.md
      - how-to/building/run-a-job.md
      - how-to/building/run-a-task.md
      - how-to/building/broadcast.md
      - how-to/building/retry-safely.md
      - how-to/building/test-your-application.md
      - how-to/building/look-at-the-state.md
      - how-to/building/release-a-change.md
  - Operate:
      - how-to/operating/production.md
      - Set up:
          - how-to/operating/run-the-member.md
          - how-to/operating/run-your-node.md
          - how-to/operating/systemd.md
          - how-to/operating/compose.md
          - how-to/operating/kubernetes.md
          - how-to/operating/gunicorn.md
          - how-to/operating/tls.md
          - how-to/operating/zones-and-regions.md
      - Run:
          - how-to/operating/back-up.md
          - how-to/operating/monitor.md
          - how-to/operating/sentry.md
          - how-to/operating/traces.md
          - how-to/operating/queues.md
          - how-to/operating/deploy-a-migration.md
          - how-to/operating/upgrade.md
          - how-to/operating/change-servers.md
      - Repair:
          - how-to/operating/troubleshoot.md
          - how-to/operating/repair-a-copy.md
          - how-to/operating/recover.md
          - how-to/operating/kubernetes-tls.md
          - how-to/operating/kubernetes-repair.md
  - Reference:
      - reference/glossary.md
      - Python API:
          - Overview: reference/public-names.md
          - api/rafthttp.md
          - api/rafthttp.cache.md
          - api/rafthttp.contrib.celery.md
          - api/rafthttp.contrib.django.md
          - api/rafthttp.contrib.channels.md
          - api/rafthttp.contrib.cachelib.md
          - api/rafthttp.contrib.limits.md
          - api/rafthttp.contrib.opentelemetry.md
          - api/rafthttp.admin.md
          - api/rafthttp.kv.client.md
          - api/rafthttp.raft.md
          - api/rafthttp.http.md
          - api/rafthttp.testing.md
      - Applications:
          - reference/errors.md
          - reference/timeouts.md
          - reference/limits.md
          - reference/adapters.md
          - reference/celery.md
          - reference/cache.md
          - reference/queues.md
          - reference/locks-and-jobs.md
          - reference/state-machines.md
          - reference/values.md
          - reference/workers.md
          - reference/servers.md
          - reference/your-process.md
      - Operations:
          - reference/environment.md
          - Command line: reference/command-line.md
          - reference/member-command.md
          - reference/deployment.md
          - reference/chart.md
          - how-to/operating/kubernetes-manifests.md
          - how-to/operating/autopilot.md
          - reference/dashboard.md
          - reference/metrics-and-logs.md
          - reference/traces.md
          - reference/repairs.md
          - reference/formats.md
      - Explanations:
          - explanation/raft.md
          - explanation/reads.md
          - explanation/snapshots.md
          - explanation/how-a-node-joins.md
          - explanation/how-an-upgrade-becomes-a-stream.md
          - explanation/threat-model.md
          - performance.md
          - reliability.md
  - Embed Raft:
      - how-to/extending/use-the-parts.md
      - how-to/extending/write-a-state-machine.md
      - how-to/extending/keep-the-state-on-disk.md
      - how-to/extending/test-your-state-machine.md
      - how-to/extending/write-a-log-store.md
      - reference/state-on-disk.md
      - With Go:
          - how-to/extending/go-members.md
          - how-to/extending/join-another-cluster.md
          - reference/go-names.md
      - The key-value service:
          - tutorial/cluster.md
          - how-to/key-value/run.md
          - how-to/key-value/deploy.md
          - HTTP API: reference/key-value-api.md
  - Contribute:
      - repository/CONTRIBUTING.md
      - design.md
      - internals/flows.md
      - internals/glossary.md
      - internals/recipes.md
      - internals/checks.md
      - internals/writing-tests.md
      - internals/releasing.md
      - internals/formats.md
      - Sessions of commands: internals/sessions.md
      - internals/cache.md
      - internals/queues.md
      - internals/local-socket.md
      - internals/tasks.md
      - internals/simulations.md
      - internals/deployment-tests.md
      - internals/defences.md
      - scenarios.md
      - repository/bench/results.md
