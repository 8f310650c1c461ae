version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: monthly
    # One run of the gate takes most of an hour, so the compatible updates share a pull request.
    groups:
      compatible:
        update-types: [minor, patch]
        # Any release of these may break the build, and would hold up the others.
        exclude-patterns: [prost, prost-derive, rustic_core]
      prost:
        patterns: [prost, prost-derive]
    # The Cargo.toml files say why these wait. Their pull requests would take all five places that Dependabot has.
    ignore:
      - { dependency-name: aya, versions: [">= 0.15"] }
      - { dependency-name: aya-ebpf, versions: [">= 0.3"] }
      - { dependency-name: aya-log, versions: [">= 0.4"] }
      - { dependency-name: aya-log-ebpf, versions: [">= 0.3"] }
      - { dependency-name: bollard, versions: [">= 0.22"] }
      - { dependency-name: chacha20poly1305, versions: [">= 0.11"] }
      - { dependency-name: netlink-packet-core, versions: [">= 1"] }
      - { dependency-name: nix, versions: [">= 0.32"] }
      - { dependency-name: object, versions: [">= 0.40"] }
      - { dependency-name: parking_lot, versions: [">= 0.13"] }
      - { dependency-name: schemars, versions: [">= 0.9"] }
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
