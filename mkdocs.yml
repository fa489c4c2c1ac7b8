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

# The pages for contributors stay in the repository, and are not listed.
nav:
  - Home: index.md
  - Start:
      - start/install.md
      - start/fastapi.md
      - start/django.md
      - start/celery.md
      - start/guarantees.md
      - start/alternatives.md
  - State:
      - state/shared-state.md
      - state/values.md
      - state/clients.md
      - state/errors.md
      - state/testing.md
  - Changes:
      - changes/change-your-state.md
      - changes/deploy-a-change.md
  - Features:
      - features/locks.md
      - features/jobs.md
      - features/tasks.md
      - features/broadcasts.md
  - Replace Redis:
      - redis/moving.md
      - redis/celery.md
      - redis/cache.md
      - redis/django-tasks.md
      - redis/channels.md
      - redis/connections.md
  - Processes:
      - processes/run-a-member.md
      - processes/web-servers.md
      - processes/daemon.md
      - processes/fleet.md
      - processes/your-process.md
  - Deploy:
      - deploy/checklist.md
      - deploy/systemd.md
      - deploy/compose.md
      - deploy/kubernetes.md
      - deploy/tls.md
      - deploy/regions.md
  - Operate:
      - operate/monitor.md
      - operate/metrics.md
      - operate/backups.md
      - operate/erase.md
      - operate/members.md
      - operate/repair.md
      - operate/troubleshoot.md
      - upgrade.md
  - Embed:
      - embed/raft.md
      - embed/state-machines.md
      - embed/state-on-disk.md
      - embed/go.md
      - embed/key-value.md
  - Look up:
      - reference/settings.md
      - reference/commands.md
      - reference/limits.md
      - reference/glossary.md
      - reference/formats.md
      - performance.md
      - reliability.md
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
