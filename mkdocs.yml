# The manual as a site: `mkdocs build` or `mkdocs serve`. See CONTRIBUTING.md.
site_name: rmb-peer
site_dir: build/site
strict: true
use_directory_urls: false # links then also work in a copy on a disk

hooks: # the navigation comes from docs/README.md
  - docs/site/pages.py
  - docs/site/dialect.py
  - docs/site/signatures.py
  - docs/site/diagrams.py

validation:
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
  omitted_files: ignore # pages for contributors are reached by links

theme:
  name: material
  font: false # fonts would come from another host
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Dark colours}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Light colours}

markdown_extensions:
  - admonition
  - sane_lists
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}} # GitHub's anchors
  - pymdownx.highlight
  - pymdownx.tasklist: {custom_checkbox: true}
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
          options:
            filters: ["!^_"]
            heading_level: 3
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_if_no_docstring: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
