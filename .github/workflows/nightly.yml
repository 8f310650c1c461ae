# Runs what the gate leaves out: all tests, each cluster test alone, the searches with new seeds, and the tests in virtual machines.
# See docs/contributing/testing.md.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all:
    uses: ./.github/workflows/ci.yml
    with:
      all: true

  # The snapshot in the repository lacks the newest advisories. This command replaces it with the live database, and checks again.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo xtask advisories

  # The README's two commands, as the runner's user and with the runner's own Docker and rustup.
  ubuntu:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Free disk space for the build
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - run: cargo xtask demo
      - run: cargo xtask test
      - name: No file belongs to root
        run: |
          found=$(find . ~/.cargo ~/.rustup -user root)
          [ -z "$found" ] || { echo "$found"; exit 1; }

  # The parts of a crate share their coverage counters, so they run one after the other.
  guided-fuzzers:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # A cache cannot be changed, so each run saves its own, and starts with the newest.
      - name: Restore the inputs that have reached new code
        uses: actions/cache/restore@v4
        with:
          path: target/searches/fuzz-*-finds.txt
          key: fuzz-finds-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: fuzz-finds-
      - name: Make the Debian image
        run: docker build --tag skep-build .github
      - name: Fuzz
        run: |
          docker run --rm --init --privileged --cgroupns=host --volume /var/lib --volume "$PWD:/skep" \
            --env SEED=$((GITHUB_RUN_NUMBER * 100000000)) --env RUSTC_WORKSPACE_WRAPPER=/skep/tests/fuzz/instrument.sh skep-build bash -c '
              for part in api rpc labels requests frames dns probe standby; do
                cargo xtask test fuzz --part "$part" --minutes 10 --seed "$SEED" || failed=1
              done
              exit "${failed-0}"'
      - name: Save the inputs, also if a part has found a bug
        if: ${{ !cancelled() }}
        uses: actions/cache/save@v4
        with:
          path: target/searches/fuzz-*-finds.txt
          key: fuzz-finds-${{ github.run_id }}-${{ github.run_attempt }}

  more:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: simulation
            arguments: test simulation --minutes 60 --seed $SEED
          - name: volume model
            arguments: test properties --part volume_model --minutes 60 --seed $SEED
          - name: properties
            arguments: test properties --minutes 60 --seed $SEED
          # The time counts for each crate with fuzzers. This job includes those in the kernel, which have no coverage.
          - name: fuzzers
            arguments: test fuzz --minutes 10 --seed $SEED
          - name: each test alone
            arguments: test --alone node cluster swarm web topologies oracle ingress
          - name: a user on a new Debian 13
            arguments: new-host
          - name: root on a new Debian 12
            arguments: new-host --release bookworm --root
          - name: Vagrant
            arguments: vagrant
          - name: Linux 6.1
            arguments: vm
          - name: Linux 6.12
            arguments: vm --kernel linux-image-6.12-cloud-amd64
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Make the Debian image
        run: docker build --tag skep-build .github
      - name: Write core dumps to files, as a test expects
        run: sudo sysctl kernel.core_pattern=core
      # No run gets through 100 million seeds, so each run has seeds of its own. A failure prints the command that repeats it.
      - name: Test
        run: |
          export SEED=$((GITHUB_RUN_NUMBER * 100000000))
          docker run --rm --init --privileged --cgroupns=host --volume /var/lib --volume "$PWD:/skep" skep-build \
            cargo xtask ${{ matrix.arguments }}
