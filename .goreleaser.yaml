# The archives and packages of consul-exec. .github/workflows/release.yml publishes them.
# To build them into dist/ without publishing: goreleaser release --snapshot --clean
version: 2
project_name: consul-exec

env:
  - CGO_ENABLED=0
  - GOWORK=off

git:
  # The version is the library's tag. The program's own tags are for go install.
  ignore_tags: ["cmd/*"]

snapshot:
  version_template: 0.0.0-snapshot

builds:
  - dir: cmd/consul-exec
    goos: [linux, darwin, windows]
    goarch: [amd64, arm64]
    flags: [-trimpath, -buildvcs=true]
    ldflags: ["-s -w -X main.releaseVersion=v{{ .Version }}"]
    mod_timestamp: "{{ .CommitTimestamp }}"
    hooks:
      pre:
        - cmd: sh tools/release/prepare.sh {{ .Os }} {{ .Arch }}
          dir: .

archives:
  - formats: [tar.gz]
    format_overrides:
      - goos: windows
        formats: [zip]
    # If root unpacks an archive, tar keeps the owners. The builder's ID may be any user's there.
    builds_info: &owned-by-root
      owner: root
      group: root
    files:
      - src: LICENSE
        info: *owned-by-root
      - src: dist/docs/{{ .Os }}_{{ .Arch }}/THIRD_PARTY_LICENSES
        strip_parent: true
        info: *owned-by-root
      - src: docs/consul-exec.1
        dst: man/consul-exec.1
        info: *owned-by-root
      - src: cmd/consul-exec/internal/completion/consul-exec.*
        dst: completions
        strip_parent: true
        info: *owned-by-root

nfpms:
  - formats: [deb, rpm]
    description: Run a command on the nodes of a Consul cluster
    homepage: https://github.com/consulexec/consulexec
    maintainer: The consulexec authors
    license: MIT AND MPL-2.0 AND BSD-3-Clause AND Apache-2.0 # with the modules in THIRD_PARTY_LICENSES
    section: admin
    mtime: "{{ .CommitDate }}"
    contents:
      - src: dist/docs/{{ .Os }}_{{ .Arch }}/consul-exec.1.gz
        dst: /usr/share/man/man1/consul-exec.1.gz
      - src: cmd/consul-exec/internal/completion/consul-exec.bash
        dst: /usr/share/bash-completion/completions/consul-exec
      - src: cmd/consul-exec/internal/completion/consul-exec.fish
        dst: /usr/share/fish/vendor_completions.d/consul-exec.fish

      - packager: deb
        src: cmd/consul-exec/internal/completion/consul-exec.zsh
        dst: /usr/share/zsh/vendor-completions/_consul-exec
      - packager: deb
        src: dist/docs/{{ .Os }}_{{ .Arch }}/copyright
        dst: /usr/share/doc/consul-exec/copyright

      - packager: rpm
        src: cmd/consul-exec/internal/completion/consul-exec.zsh
        dst: /usr/share/zsh/site-functions/_consul-exec
      - packager: rpm
        type: dir
        dst: /usr/share/licenses/consul-exec
      - packager: rpm
        type: license
        src: LICENSE
        dst: /usr/share/licenses/consul-exec/LICENSE
      - packager: rpm
        type: license
        src: dist/docs/{{ .Os }}_{{ .Arch }}/THIRD_PARTY_LICENSES
        dst: /usr/share/licenses/consul-exec/THIRD_PARTY_LICENSES

checksum:
  name_template: "{{ .ProjectName }}_{{ .Version }}_SHA256SUMS"

changelog:
  disable: true # CHANGELOG.md is written by hand

release: # in the repository that is the remote "origin"
  header: See the [changelog](https://github.com/consulexec/consulexec/blob/{{ .Tag }}/CHANGELOG.md).
