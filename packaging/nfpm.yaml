# Builds the deb and rpm packages from the files that make packages installs into bin/package.
name: lsnproxy
arch: ${GOARCH}
version: ${VERSION}
section: database
priority: optional
maintainer: The lsnproxy project
homepage: https://github.com/lsnproxy/lsnproxy
license: Apache-2.0
description: |
  PostgreSQL connection pooler with read/write splitting
  lsnproxy sends writes to the primary and reads to replicas, and guarantees that
  a session reads its own writes. It follows the primary through a failover.

contents:
  - src: bin/package/usr
    dst: /usr
    type: tree
  - dst: /etc/lsnproxy
    type: dir
    file_info: {mode: 0750}
  - src: bin/package/etc/lsnproxy/lsnproxy.yaml
    dst: /etc/lsnproxy/lsnproxy.yaml
    type: config|noreplace
    file_info: {mode: 0640}

scripts:
  postinstall: packaging/postinstall.sh
  preremove: packaging/preremove.sh

overrides:
  deb:
    # lsnproxy demo runs PostgreSQL's own programs.
    suggests: [postgresql]
  rpm:
    suggests: [postgresql-server]
